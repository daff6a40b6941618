# shellcheck shell=bash
# The functions in this directory run on the other machines. They read files and act, and leave the
# decisions to the workstation. They need bash, coreutils and systemd.

# On RHEL, sudo does not search the directory that the archive installs to.
PATH=$PATH:/usr/local/bin:/usr/local/sbin:/usr/sbin:/sbin
LC_ALL=C
unset CDPATH
shopt -s nullglob inherit_errexit

fail() { printf '%s\n' "$1" >&2; exit 1; }

# serve TAG COMMAND…: replies only after the command has ended, so a lost connection cannot interrupt it.
serve() {
    local tag=$1 reply
    shift
    reply=$(
        exec 3>&1 </dev/null
        errors=$(exec 2>&1 >&3 3>&-; set -euo pipefail; "$@")
        printf '\n%s exit %d\n%s' "$tag" $? "$errors"
    )
    printf '\n%s begin\n%s\n%s end\n' "$tag" "$reply" "$tag"
}

# resolve BASE PATH: prints the canonical form of PATH, which may be relative to BASE.
resolve() {
    if [[ $2 == /* ]]; then realpath -m -- "$2"; else realpath -m -- "$1/$2"; fi
}

# replace FILE CONTENT: atomically, behind any link, and with the same owner and permissions.
replace() {
    local file copy
    file=$(realpath -- "$1")
    copy=$(mktemp -- "$file.XXXXXX")
    cp -a -- "$file" "$copy"
    printf %s "$2" >"$copy"
    sync -- "$copy"
    mv -- "$copy" "$file"
    sync -- "${file%/*}/"
}

check_replaceable() {
    local file
    file=$(realpath -- "$1")
    [[ -w $file && -w ${file%/*}/ ]] || fail "$1 is read-only. Cut over by hand"
}

# Prints the path with its directory resolved, but not its last component.
locate() { printf '%s/%s' "$(realpath -m -- "$(dirname -- "$1")")" "${1##*/}"; }

# check_not_linked FILE OTHER…: fails if one of the other files is a link that leads through FILE.
check_not_linked() {
    local file other at hops
    file=$(locate "$1")
    for other in "${@:2}"; do
        at=$(locate "$other")
        for ((hops = 0; hops < 40; hops++)); do
            [[ -L $at && $at != "$file" ]] || break
            at=$(locate "$(cd -- "${at%/*}/" && realpath -ms -- "$(readlink -- "$at")")")
            [[ $at != "$file" ]] || fail "$other is a link to $1, which will be moved. Replace the link with a copy"
        done
    done
}

# move_aside FILE TO: the operator will shred TO, so it must share its content with no other file. A
# link is therefore replaced by TO.link, a text file with its target.
move_aside() {
    install -d -m 0700 -- "${2%/*}"
    if [[ -L $1 ]]; then
        realpath -- "$1" >"$2.link"
        sync -- "$2.link"
    elif (($(stat -c %h -- "$1") > 1)); then
        cp -aT --backup=numbered -- "$1" "$2"
        sync -- "$2"
    else
        mv -T --backup=numbered -- "$1" "$2"
    fi
    rm -f -- "$1"
    sync -- "${2%/*}" "$(dirname -- "$1")"
}

# move_back TO FILE
move_back() {
    if [[ -e $2 ]]; then return; elif [[ -e $1.link ]]; then ln -sT -- "$(<"$1.link")" "$2"; else mv -T -- "$1" "$2"; fi
    rm -f -- "$1.link"
    rmdir -- "${1%/*}" 2>/dev/null || true
    sync -- "$(dirname -- "$2")"
}

# describe_moved TO
describe_moved() {
    [[ ! -e $1 ]] || printf 'moved %s\n' "$(locate "$1")"
    [[ ! -e $1.link ]] || printf 'target %s\n' "$(<"$1.link")"
}

# as_owner FILE COMMAND…: runs the command as the user who owns the file.
as_owner() {
    if [[ -e $1 && ! -O $1 ]]; then runuser -u "$(stat -Lc %U -- "$1")" -- "${@:2}"; else "${@:2}"; fi
}

# Identifies the machine, and prints its IP addresses and listening sockets. `read` would make the
# kernel build these files again for every line.
describe_machine() {
    local IFS=$'\n' line address
    echo "id $(</proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
    # shellcheck disable=SC2013 # IFS splits at lines
    for line in $(cat /proc/net/fib_trie /proc/net/if_inet[6] /proc/net/tcp /proc/net/tcp[6]); do
        case $line in
            *'|-- '*) address=${line##* } ;;
            *'/32 host LOCAL') echo "ipv4 $address" ;;
            *:0000' 0A '*) line=${line#*: }; echo "listening ${line%% *}" ;;
            *) [[ ! $line =~ ^[0-9a-f]{32} ]] || echo "ipv6 ${line%% *}" ;;
        esac
    done
}

read_marker() { [[ ! -e $1 ]] || cat -- "$1"; }
remove_marker() { rm -f -- "$@"; }

write_marker() {
    local copy
    copy=$(mktemp -- "$1.XXXXXX")
    printf '%s\n' "$2" >"$copy"
    sync -- "$copy"
    mv -T -- "$copy" "$1"
    sync -- "${1%/*}/"
}
