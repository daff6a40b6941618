# shellcheck shell=bash
# Inspects and changes a node's directory.

node_settings() {
    toml_fields "$1/config/config.toml" 'rpc|priv-validator' '\.priv_validator_(laddr|key_file|state_file)|rpc\.laddr'
}

# node_status HOST PORT: prints the HTTP response, if there is one.
node_status() {
    # shellcheck disable=SC2016 # the inner shell expands them
    timeout 5 bash -c 'exec 3<>"/dev/tcp/$0/$1"; printf "GET /status HTTP/1.0\r\n\r\n" >&3; head -c 65536 <&3' "$1" "$2" || true
}

# has_key DIR ADDRESS: whether the node's key file is the validator's, and not a placeholder.
has_key() {
    local key=$1/config/priv_validator_key.json
    [[ -f $key && $(head -c "$MAX_FILE_BYTES" -- "$key" | tr -d '\0' | tr a-f A-F) == *"\"$2\""* ]]
}

# Story and Berachain nodes read their key file even with a remote signer.
needs_key_file() {
    [[ -e $1/config/story.toml ]] ||
        [[ -f $1/config/app.toml && -n $(toml_fields "$1/config/app.toml" 'beacon-kit.*' '') ]]
}

# Prints the file that holds the node's key. Behind a link, a file outside the node's directory may
# serve other signers too, so only the link counts as the node's.
own_key_file() {
    local key=$1/config/priv_validator_key.json target
    target=$(realpath -m -- "$key")
    if [[ $target == "$(realpath -- "$1")/"* ]]; then printf %s "$target"; else printf %s "$key"; fi
}

# check_node_files DIR ADDRESS
check_node_files() {
    local left
    check_replaceable "$1/config/config.toml"
    has_key "$1" "$2" || fail "the key in $1 is not the cosigners' key, $2"
    for left in "$1"/{old-signer,cosigner-cutover.state}; do
        [[ ! -e $left ]] || fail "$left already exists. Move it elsewhere"
    done
}

# Another chain's node would create a new key at its next start, and stop voting.
check_key_can_move() {
    local key=$1/config/priv_validator_key.json config home line other others=()
    ! needs_key_file "$1" || return 0
    [[ -w $1/config/ ]] || fail "$1/config is read-only. Pass --keep-key, or cut over by hand"
    for config in {"$1"/..,/root,/home/*,/var/lib,/opt,/srv}/{*,.[!.]*}/confi[g]; do
        [[ -d $config && ! $config -ef $1/config ]] || continue
        home=${config%/*} other=config/priv_validator_key.json
        line=$(toml_fields "$config/config.toml" '' '\.priv_validator_key_file' 2>/dev/null) || true
        [[ ! $line =~ =\ .(.+).$ ]] || other=${BASH_REMATCH[1]}
        [[ $other == /* ]] || other=$home/$other
        others+=("$other")

        for line in "$key" "$(own_key_file "$1")"; do
            [[ $(locate "$other") != "$(locate "$line")" ]] ||
                fail "the node in $home uses $line too, which will be moved. Give that node a copy"
        done
    done
    check_not_linked "$key" "${others[@]}"
    check_not_linked "$(own_key_file "$1")" "${others[@]}"
}

check_socket_is_free() {
    [[ -d ${1%/*}/ && ! -e $1 ]] || fail "unix://$1 is in use, or its directory is missing"
}

# set_laddr DIR ADDRESS: only the first line counts, because a later one is in a table.
set_laddr() {
    local line text='' is_set=false
    while IFS= read -r line || [[ -n $line ]]; do
        if ! $is_set && [[ $line =~ ^[[:space:]]*priv_validator_laddr[[:space:]]*= ]]; then
            line="priv_validator_laddr = \"$2\"" is_set=true
        fi
        text+=$line$'\n'
    done <"$1/config/config.toml"
    $is_set || fail "$1/config/config.toml has no priv_validator_laddr"
    replace "$1/config/config.toml" "$text"
}

# can_start_early DIR: without a key file, the node would create one and reset its state. The file's
# type shows that the node can read our placeholder.
can_start_early() {
    local key=$1/config/priv_validator_key.json
    [[ -f $key && $(head -c "$MAX_FILE_BYTES" -- "$key" | tr -d '\0') == *'"tendermint/PrivKeyEd25519"'* ]] &&
        cosigner relay answer-key --help >/dev/null
}

# answer_key CHAIN LADDR KEY
answer_key() { cosigner relay answer-key --chain-id "$1" --node "$2" --public-key "$3"; }

# stop_node UNIT CHAIN LADDR KEY: a node that is waiting for its signer exits only after 50 tries for
# each vote, of 3 s each. A connection that ends uses up one of them at once.
stop_node() {
    local stop
    disable_unit "$1" &
    stop=$!
    while sleep 0.05 && kill -0 "$stop" 2>/dev/null; do
        [[ $3 != tcp://* ]] || answer_key "${@:2}" &>/dev/null || true
    done
    wait "$stop"
}

# move_key DIR ADDRESS: the state file stays, because a node does not start without one. The node
# resets it when it creates a placeholder key, so it is copied.
move_key() {
    local key=$1/config/priv_validator_key.json state=$1/data/priv_validator_state.json
    # The script of 0.4.0 moved the state file.
    [[ -e $state || ! -e $1/old-signer/${state##*/} ]] || cp -p -- "$1/old-signer/${state##*/}" "$state"
    if needs_key_file "$1" || ! has_key "$1" "$2"; then return; fi

    install -d -m 0700 -- "$1/old-signer"
    cp -p --backup=numbered -- "$state" "$1/old-signer/"
    move_aside "$(own_key_file "$1")" "$1/old-signer/${key##*/}"
    rm -f -- "$key"
}

# swap_key DIR ADDRESS PLACEHOLDER: with a placeholder, the node leaves its state file as it is.
swap_key() {
    local key=$1/config/priv_validator_key.json moved=$1/old-signer/priv_validator_key.json new
    if needs_key_file "$1" || ! has_key "$1" "$2"; then return; fi

    new=$(mktemp -- "$key.XXXXXX")
    printf %s "$3" >"$new"
    cp -L --attributes-only --preserve=mode,ownership -- "$key" "$new"
    sync -- "$new"

    install -d -m 0700 -- "$1/old-signer"
    [[ ! -L $key ]] || { readlink -- "$key" >"$moved.symlink"; sync -- "$moved.symlink"; }
    move_aside "$(own_key_file "$1")" "$moved"
    mv -T -- "$new" "$key"
    sync -- "${key%/*}/"
}

# restore_key DIR ADDRESS: undoes swap_key. A missing key is no error, because the unit may provide it.
restore_key() {
    local key=$1/config/priv_validator_key.json moved=$1/old-signer/priv_validator_key.json
    if ! has_key "$1" "$2" && [[ -e $moved || -e $moved.symlink ]]; then
        [[ ! -e $key ]] || mv -T --backup=numbered -- "$key" "$key.placeholder"
        [[ ! -e $moved.symlink ]] || ln -sfT -- "$(<"$moved.symlink")" "$key"
        [[ -e $key || ! -e $moved ]] || mv -T -- "$moved" "$(own_key_file "$1")"
        sync -- "${key%/*}/"
    fi
    [[ ! -e $key ]] || has_key "$1" "$2" || fail "$key is not the validator's key. Restore it, and see ${moved%/*}"

    rm -f -- "$moved.symlink" "$moved.link"
    rmdir -- "${moved%/*}" 2>/dev/null || true
    [[ -e $key ]] || printf 'missing %s\n' "$(locate "$key")"
    [[ ! -d ${moved%/*} ]] || printf 'left %s\n' "$(locate "${moved%/*}")"
}

save_state() { write_marker "$@"; }
read_saved_state() { [[ ! -e $1 ]] || read_state "$1"; }

# describe_node_key DIR ADDRESS
describe_node_key() {
    ! has_key "$1" "$2" || printf 'kept %s\n' "$(locate "$1/config/priv_validator_key.json")"
    describe_moved "$1/old-signer/priv_validator_key.json"
}
