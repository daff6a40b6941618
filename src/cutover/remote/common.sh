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

# as_owner FILE COMMAND…: runs the command as the user who owns the file.
as_owner() {
    if [[ -e $1 && ! -O $1 ]]; then runuser -u "$(stat -Lc %U -- "$1")" -- "${@:2}"; else "${@:2}"; fi
}

# Identifies the machine, and prints its IP addresses and listening sockets.
describe_machine() {
    local first second state address file
    echo "id $(</proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
    while read -r first second; do
        [[ $first != '|--' ]] || address=$second
        [[ "$first $second" != "/32 host LOCAL" ]] || echo "ipv4 $address"
    done </proc/net/fib_trie
    for file in /proc/net/if_inet[6]; do
        while read -r first _; do echo "ipv6 $first"; done <"$file"
    done
    for file in /proc/net/tc[p] /proc/net/tcp[6]; do
        while read -r _ first _ state _; do [[ $state != 0A ]] || echo "listening $first"; done <"$file"
    done
}

read_marker() { [[ ! -e $1 ]] || cat -- "$1"; }
remove_marker() { rm -f -- "$1"; }

write_marker() {
    local copy
    copy=$(mktemp -- "$1.XXXXXX")
    printf '%s\n' "$2" >"$copy"
    sync -- "$copy"
    mv -T -- "$copy" "$1"
    sync -- "${1%/*}/"
}
