# shellcheck shell=bash
# Inspects and changes a Horcrux machine. HOME is Horcrux's home directory, and KEYS its key directory.

# horcrux_settings UNIT HOME
horcrux_settings() {
    local directory home pid
    directory=$(unit_directory "$1")
    printf 'home %s\ndirectory %s\n' "$(realpath -m -- "$2")" "$directory"
    for pid in $(unit_pids "$1"); do echo "unit_pid $pid"; done
    pid=$(horcrux_pid "$2")
    echo "pid $pid"

    if [[ $(property "$1" ExecStart) == *horcrux* ]]; then
        home=$(unit_flag "$1" --home)
        printf 'unit_home %s\n' "$(resolve "$directory" "${home:-$(unit_user_home "$1")/.horcrux}")"
    fi
    [[ ! -e $2/config.yaml ]] ||
        yaml_fields "$2/config.yaml" '\.keyDir|\.grpcAddr|thresholdMode\.p2pAddr|chainNodes\.privValAddr'
}

horcrux_pid() {
    [[ ! -f $1/horcrux.pid || ! $(<"$1/horcrux.pid") =~ ^[0-9]+$ ]] || printf %s "${BASH_REMATCH[0]}"
}

# horcrux_shards KEYS CHAIN: of a shard's content, prints only the ID.
horcrux_shards() {
    local shard=$1/$2_shard.json moved=$1/old-signer/$2_shard.json file
    [[ ! -e $shard ]] || printf 'kept %s\n' "$shard"
    describe_moved "$moved"
    [[ ! -e $moved.link ]] || moved=$(<"$moved.link")
    for file in "$shard" "$moved"; do
        if [[ -f $file && $(<"$file") =~ \"id\":[[:space:]]*([0-9]{1,3})[,}[:space:]] ]]; then
            echo "id ${BASH_REMATCH[1]}"
        fi
    done
    for file in "$1"/*_shard.json "$1"/.*_shard.json; do
        file=${file##*/}
        [[ $file == "$2_shard.json" ]] || printf 'other %s\n' "${file%_shard.json}"
    done
}

# check_shard_can_move HOME KEYS CHAIN
check_shard_can_move() {
    check_replaceable "$1/config.yaml"
    [[ -w $2 ]] || fail "$2 is read-only. Cut over by hand"
    check_not_linked "$2/$3_shard.json" "$2"/*_shard.json
}

# addresses_of NAME…
addresses_of() {
    local name ip
    for name in "$@"; do
        while read -r ip _; do printf '%s %s\n' "$name" "$ip"; done < <(getent ahosts -- "$name")
    done
}

# horcrux_votes HOME KEYS: prints the last height, the step and the age in seconds of each chain's votes,
# or that its shard was moved.
horcrux_votes() {
    local chain file state now height
    printf -v now '%(%s)T' -1
    for file in "$2"/old-signer/*_shard.json{,.link}; do
        chain=${file##*/} chain=${chain%_shard.json*}
        [[ -e $2/${chain}_shard.json ]] || printf 'moved %s\n' "$chain"
    done
    for chain in "$2"/*_shard.json; do
        chain=${chain##*/} chain=${chain%_shard.json} file=$1/state/${chain}_priv_validator_state.json
        [[ -f $file ]] || continue
        state=$(<"$file")
        [[ $state =~ \"height\":[[:space:]]*\"([0-9]+)\" ]] || continue
        height=${BASH_REMATCH[1]}
        [[ $state =~ \"step\":[[:space:]]*([0-9]) ]] || continue
        printf '%s %s %s %s\n' "$height" "${BASH_REMATCH[1]}" $((now - $(stat -Lc %Y -- "$file"))) "$chain"
    done
}

# Prints the binary of the running Horcrux, and its user.
horcrux_program() {
    local pid binary
    pid=$(horcrux_pid "$1")
    binary=$(readlink -e "/proc/$pid/exe")
    [[ $binary == *horcrux* ]] && printf 'binary %s\nuser %s\n' "$binary" "$(stat -Lc %U "/proc/$pid")"
}

# ask_horcrux HOME WORD…: runs the binary of the running Horcrux, as its user.
ask_horcrux() {
    local pid
    pid=$(horcrux_pid "$1")
    [[ $(readlink "/proc/$pid/exe") == *horcrux* ]] || fail "Horcrux's binary was not found"
    as_owner "/proc/$pid" timeout 5 "/proc/$pid/exe" --home "$(realpath -- "$1")" "${@:2}" 2>/dev/null
}

horcrux_leader() {
    [[ $(ask_horcrux "$1" leader) =~ Current\ leader:\ ([0-9]+) ]] && echo "${BASH_REMATCH[1]}"
}

horcrux_elect() { ask_horcrux "$1" elect "$2" >/dev/null; }

# move_shard HOME KEYS CHAIN ADDRESS…: the nodes' addresses become comments, so that an abort can restore
# them.
move_shard() {
    local line text='' address key value is_changed=false
    [[ ! -e $2/$3_shard.json ]] || move_aside "$2/$3_shard.json" "$2/old-signer/$3_shard.json"
    while IFS= read -r line || [[ -n $line ]]; do
        if parse_yaml_line "$line" && [[ $key == privValAddr ]]; then
            for address in "${@:4}"; do
                [[ $value != "$address" ]] || { line="# cosigner cutover of $3: $line" is_changed=true; break; }
            done
        fi
        text+=$line$'\n'
    done <"$1/config.yaml"
    ! $is_changed || replace "$1/config.yaml" "$text"
}

# restart_without UNIT LEADER HOME KEYS CHAIN ADDRESS…: also elects LEADER, unless that is empty, so that
# no interruption or round trip comes between the two.
restart_without() {
    systemctl stop -- "$1"
    move_shard "${@:3}"
    # If something has started the unit meanwhile, it has the shard in memory.
    systemctl restart -- "$1"

    # Horcrux writes this file once it is listening. The wait for votes finds a start that has failed.
    for _ in {1..100}; do
        [[ ! -s $3/horcrux.pid ]] || break
        sleep 0.02
    done
    if [[ -n $2 ]] && (horcrux_elect "$3" "$2"); then echo elected; fi
}

# restore_shard HOME KEYS CHAIN
restore_shard() {
    local line text='' is_changed=false
    while IFS= read -r line || [[ -n $line ]]; do
        [[ $line != "# cosigner cutover of $3: "* ]] || line=${line#"# cosigner cutover of $3: "} is_changed=true
        text+=$line$'\n'
    done <"$1/config.yaml"
    ! $is_changed || replace "$1/config.yaml" "$text"

    move_back "$2/old-signer/$3_shard.json" "$2/$3_shard.json"
}
