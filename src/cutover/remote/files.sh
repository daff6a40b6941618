# shellcheck shell=bash
# Reads the public parts of files. Nothing else may print a signer's file, because any path can be a
# key that was named by mistake, and settings can hold passwords.

MAX_FILE_BYTES=1048576

check_readable() {
    [[ -f $1 && -r $1 ]] || fail "$1 is missing or unreadable"
    (($(stat -Lc %s -- "$1") <= MAX_FILE_BYTES)) || fail "$1 is too large"
}

# Prints a file only if it consists entirely of the fields of a state file.
read_state() {
    local state=''
    local number='"(height|round|step|total)":"?[0-9]+"?'
    local bytes='"(signature|signbytes|nonce_public|ephemeral_public|vote_ext_signature|hash)":(null|"[A-Za-z0-9+/=]*")'
    local nested='"(block_id|parts|part_set_header)":(null|\{)'
    [[ ! -f $1 ]] || state=$(head -c "$MAX_FILE_BYTES" -- "$1" | tr -d '[:space:]' | tr '\0' '?')
    [[ $state == *'"height"'* && $state =~ ^\{($number|$bytes|$nested|[,}])+$ ]] || fail "$1 is not a state file"
    printf %s "$state"
}

# toml_fields FILE TABLES FIELDS: prints a TOML document with only the tables and the string fields that
# match these patterns. A field's name is TABLE.KEY, or .KEY at the top.
toml_fields() {
    local line table='' quotes='' rest
    local header='^[[:space:]]*(\[\[?)[[:space:]]*([A-Za-z0-9_.-]+)[[:space:]]*(\]\]?)'
    local field="^[[:space:]]*([A-Za-z0-9_-]+)[[:space:]]*=[[:space:]]*(\"([^\"\\]|\\\\.)*\"|'[^']*')[[:space:]]*(#|$)"
    local opening="^[^#]*=[[:space:]]*(\"\"\"|''')(.*)"
    check_readable "$1"
    while IFS= read -r line || [[ -n $line ]]; do
        line=${line#$'\xef\xbb\xbf'}
        if [[ -n $quotes ]]; then
            [[ $line != *"$quotes"* ]] || quotes=''
        elif [[ $line =~ $header ]]; then
            table=${BASH_REMATCH[2]} rest=${BASH_REMATCH[1]}${BASH_REMATCH[2]}${BASH_REMATCH[3]}
            [[ ! $table =~ ^($2)$ ]] || printf '%s\n' "$rest"
        elif [[ $line =~ ^[[:space:]]*\[ ]]; then
            table='?'
        elif [[ $line =~ $field ]]; then
            rest="${BASH_REMATCH[1]} = ${BASH_REMATCH[2]}"
            [[ ! $table.${BASH_REMATCH[1]} =~ ^($3)$ ]] || printf '%s\n' "$rest"
        elif [[ $line =~ $opening && ${BASH_REMATCH[2]} != *"${BASH_REMATCH[1]}"* ]]; then
            quotes=${BASH_REMATCH[1]}
        fi
    done <"$1"
}

# Sets `indent`, `key` and `value` from a line of YAML in block style. Fails for any other line.
parse_yaml_line() {
    local field="^([[:space:]-]*)([A-Za-z0-9_]+):([[:space:]]+(\"([^\"]*)\"|'([^']*)'|([^[:space:]#\"'][^[:space:]]*)))?[[:space:]]*(#.*)?$"
    [[ $1 =~ $field ]] || return 1
    indent=${BASH_REMATCH[1]} key=${BASH_REMATCH[2]} value=${BASH_REMATCH[5]}${BASH_REMATCH[6]}${BASH_REMATCH[7]}
}

# yaml_fields FILE FIELDS: prints the name and value of each field that matches the pattern. A field's
# name is SECTION.KEY, or .KEY at the top. Any other line yields only its section, as `other SECTION`.
yaml_fields() {
    local line section='' indent key value name
    check_readable "$1"
    while IFS= read -r line || [[ -n $line ]]; do
        [[ ! $line =~ ^[[:space:]]*(#|$) ]] || continue
        [[ ! $line =~ ^([A-Za-z]+): ]] || section=${BASH_REMATCH[1]}
        name=''
        if parse_yaml_line "$line"; then name=${indent:+$section}.$key; fi
        if [[ -n $name && $name =~ ^($2)$ ]]; then
            printf '%s %s\n' "$name" "$value"
        elif [[ $name != ".$section" || -n $value ]] && [[ $2 == *"$section"* ]]; then
            printf 'other %s\n' "$section"
        fi
    done <"$1"
}
