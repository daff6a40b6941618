# shellcheck shell=bash
# Inspects and controls systemd units.

property() { systemctl show --value -p "$2" -- "$1"; }

# properties UNIT NAME…
properties() {
    local name value
    for name in "${@:2}"; do
        value=$(property "$1" "$name")
        printf '%s %s\n' "$name" "$value"
    done
}

unit_state() { properties "$1" ActiveState UnitFileState MainPID; }

describe_unit() {
    unit_state "$1"
    properties "$1" Id RequiredBy BoundBy ConsistsOf
    [[ ! -L $(property "$1" FragmentPath) ]] || echo "link yes"
}

# Prints the unit's main process, its descendants, and the others in its session.
unit_pids() {
    local main stat line pid at
    local -a parents=() sessions=()
    main=$(property "$1" MainPID)
    ((${main:-0} != 0)) || return 0
    for stat in /proc/[0-9]*/stat; do
        { read -r line <"$stat"; } 2>/dev/null || continue
        [[ $line =~ ^([0-9]+)\ \(.*\)\ .\ ([0-9]+)\ [0-9]+\ ([0-9]+) ]] || continue
        pid=${BASH_REMATCH[1]}
        parents[pid]=${BASH_REMATCH[2]} sessions[pid]=${BASH_REMATCH[3]}
    done
    for pid in "${!parents[@]}"; do
        at=$pid
        while ((at != 0 && at != main)); do at=${parents[at]-0}; done
        ((at == 0 && sessions[pid] != main)) || echo "$pid"
    done
}

# Prints the words of the unit's command lines. They can hold passwords, so they must stay here.
unit_words() {
    local pid
    for pid in $(unit_pids "$1"); do { tr '\0' '\n' <"/proc/$pid/cmdline"; } 2>/dev/null || true; done
    property "$1" ExecStart | tr ' ' '\n'
}

# unit_variable UNIT NAME
unit_variable() {
    local pid word value=''
    while IFS= read -r word; do [[ $word != "$2="* ]] || value=${word#*=}; done < <(
        property "$1" Environment | tr ' ' '\n'
        for pid in $(unit_pids "$1"); do { tr '\0' '\n' <"/proc/$pid/environ"; } 2>/dev/null || true; done
    )
    printf %s "$value"
}

# unit_flag UNIT FLAG
unit_flag() {
    local word previous='' value=''
    while IFS= read -r word; do
        [[ -n $value || $previous != "$2" ]] || value=$word
        [[ -n $value || $word != "$2="* ]] || value=${word#*=}
        previous=$word
    done < <(unit_words "$1")
    printf %s "$value"
}

unit_user_home() {
    local user entry
    user=$(property "$1" User)
    entry=$(getent passwd "${user:-root}") || return 0
    entry=${entry%:*}
    printf %s "${entry##*:}"
}

# Prints the working directory of the unit's newest process, or else the configured one.
unit_directory() {
    local pid directory='' found
    for pid in $(unit_pids "$1"); do
        if found=$(readlink "/proc/$pid/cwd"); then directory=$found; fi
    done
    [[ -n $directory ]] || directory=$(property "$1" WorkingDirectory)
    directory=${directory#[-!]}
    [[ $directory != '~' ]] || directory=$(unit_user_home "$1")
    printf %s "${directory:-/}"
}

# data_user UNIT DIR…: prints the network namespace of a process of the unit that has a file open in one
# of these nodes' data directories.
data_user() {
    local pid open directory
    for pid in $(unit_pids "$1"); do
        open=$(readlink -- "/proc/$pid/fd/"* 2>/dev/null) || true
        for directory in "${@:2}"; do
            if [[ $open == *"$(realpath -m -- "$directory/data")/"* ]]; then
                readlink "/proc/$pid/ns/net"
                return
            fi
        done
    done
}

disable_unit() { systemctl disable --now -- "$1"; }
enable_unit() { systemctl enable --now -- "$1"; }
start_unit() { systemctl start -- "$1"; }
enable_without_start() { systemctl enable -- "$1"; }

system_units() { systemd-path systemd-system-conf 2>/dev/null || echo /etc/systemd/system; }

# The drop-in that blocks a unit. It sorts last, so that no other drop-in resets its condition.
block_file() {
    local id
    id=$(property "$1" Id)
    printf '%s/%s.d/zz-cosigner-cutover.conf' "$(system_units)" "${id:-${1%.service}.service}"
}

check_can_change_units() {
    [[ -w $(system_units) ]] || fail "$(system_units) is read-only. Run as root, pass --sudo, or cut over by hand"
}

# block_unit UNIT CHAIN: disabling is not enough, because another unit or a timer can still start the
# unit. Masking fails for a unit file in /etc. The drop-in notes the unit's state, for an abort.
block_unit() {
    local file before
    file=$(block_file "$1")
    if [[ ! -s $file ]]; then
        before="$(property "$1" ActiveState) $(property "$1" UnitFileState)"
        install -d -m 0755 -- "${file%/*}"
        printf '# Chain %s has moved to cosigner. This signer could double-sign.\n# before %s\n%s\n%s\n' \
            "$2" "$before" '[Unit]' 'ConditionPathExists=!/' >"$file"
        chmod 0644 -- "$file"
        sync -- "$file" "${file%/*}"
    fi
    # This also makes systemd load the drop-in.
    disable_unit "$1"
    [[ $(property "$1" NeedDaemonReload) != yes ]] || fail "systemd has not loaded $file"
}

describe_block() {
    local file line
    file=$(block_file "$1")
    [[ -e $file ]] || return 0
    while IFS= read -r line; do [[ $line != '# before '* ]] || printf '%s\n' "${line#'# '}"; done <"$file"
}

unblock_unit() {
    local file
    file=$(block_file "$1")
    rm -f -- "$file"
    rmdir -- "${file%/*}" 2>/dev/null || true
    systemctl daemon-reload
}
