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

# check_node_files DIR ADDRESS
check_node_files() {
    check_replaceable "$1/config/config.toml"
    has_key "$1" "$2" || fail "the key in $1 is not the cosigners' key, $2"
    [[ ! -e $1/old-signer ]] || fail "$1/old-signer already exists. Move it elsewhere"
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

# move_key DIR ADDRESS: the key moves last. So if the key file is missing or a placeholder, there is
# nothing left to move.
move_key() {
    cd -- "$1" || exit
    if needs_key_file .; then echo "This node needs its key file, which stays in place."; return; fi
    has_key . "$2" || return 0
    install -d -m 0700 old-signer
    [[ ! -e data/priv_validator_state.json ]] || mv --backup=numbered data/priv_validator_state.json old-signer/
    mv --backup=numbered config/priv_validator_key.json old-signer/
}
