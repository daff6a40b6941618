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
    target=$(realpath -- "$key")
    if [[ $target == "$(realpath -- "$1")/"* ]]; then printf %s "$target"; else printf %s "$key"; fi
}

# check_node_files DIR ADDRESS
check_node_files() {
    check_replaceable "$1/config/config.toml"
    has_key "$1" "$2" || fail "the key in $1 is not the cosigners' key, $2"
    [[ ! -e $1/old-signer ]] || fail "$1/old-signer already exists. Move it elsewhere"
}

# Another chain's node would create a new key at its next start, and stop voting.
check_key_can_move() {
    local key=$1/config/priv_validator_key.json config home line other others=()
    ! needs_key_file "$1" || return 0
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

can_answer_key() { cosigner relay answer-key --help >/dev/null; }

# answer_key CHAIN LADDR KEY
answer_key() { cosigner relay answer-key --chain-id "$1" --node "$2" --public-key "$3"; }

# stop_node UNIT DIR CHAIN LADDR KEY: a node that is waiting for its signer exits only after 50 tries of
# 3 s each. Every connection that ends uses up one of them at once.
stop_node() {
    local stop
    disable_unit "$1" &
    stop=$!
    while sleep 0.05 && kill -0 "$stop" 2>/dev/null; do
        [[ $4 != tcp://* ]] || answer_key "${@:3}" &>/dev/null || true
    done
    wait "$stop"
    copy_state "$2"
}

# Prints the file with the node's last vote. A node resets its state file when it creates a placeholder
# key, and the script of 0.4.0 moved that file.
last_state_file() {
    local state=$1/data/priv_validator_state.json copy=$1/old-signer/priv_validator_state.json
    if [[ -e $copy && (! -e $state || $(read_state "$state" 2>/dev/null) == *'"height":"0"'*) ]]; then
        state=$copy
    fi
    printf %s "$state"
}

read_node_state() { read_state "$(last_state_file "$1")"; }

# Makes the node's state file and its copy in old-signer/ both hold the last vote.
copy_state() {
    local last file
    [[ -d $1/old-signer ]] || return 0
    last=$(last_state_file "$1")
    # A damaged file must not replace a good one.
    read_state "$last" >/dev/null
    for file in "$1"/{data,old-signer}/priv_validator_state.json; do
        [[ $file -ef $last ]] || { cp -p -- "$last" "$file"; sync -- "$file" "${file%/*}/"; }
    done
}

# move_key DIR ADDRESS: the state file stays, because a node does not start without one.
move_key() {
    local key=$1/config/priv_validator_key.json moved=$1/old-signer/priv_validator_key.json file
    if needs_key_file "$1" || ! has_key "$1" "$2"; then copy_state "$1"; return; fi

    install -d -m 0700 -- "$1/old-signer"
    copy_state "$1"
    file=$(own_key_file "$1")
    [[ ! -L $key || -L $file ]] || printf '%s\n' "$file" >"$moved.from"
    move_aside "$file" "$moved"
    rm -f -- "$key"
}

# restore_key DIR ADDRESS: the node must be stopped, unless it still has its key.
restore_key() {
    local key=$1/config/priv_validator_key.json moved=$1/old-signer/priv_validator_key.json file
    copy_state "$1"
    if ! has_key "$1" "$2" && [[ -e $moved || -e $moved.link ]]; then
        [[ ! -e $key ]] || mv -T --backup=numbered -- "$key" "$key.placeholder"
        file=$key
        [[ ! -e $moved.from ]] || { file=$(<"$moved.from"); ln -sfT -- "$file" "$key"; }
        move_back "$moved" "$file"
    fi
    has_key "$1" "$2" || fail "$key is not the validator's key. Restore that file"
    rm -f -- "$moved.from" "$1/old-signer/priv_validator_state.json"
    rmdir -- "$1/old-signer" 2>/dev/null || true
}

# describe_node_key DIR ADDRESS
describe_node_key() {
    ! has_key "$1" "$2" || printf 'kept %s\n' "$(locate "$1/config/priv_validator_key.json")"
    describe_moved "$1/old-signer/priv_validator_key.json"
}
