# shellcheck shell=bash
# Runs commands on a cosigner's machine.

status() { cosigner status --home "$1" --json; }

# Before 0.5.0, `cosigner doctor` had to run as the service's user.
doctor() {
    local binary
    binary=$(command -v cosigner) || fail "cosigner is not installed"
    as_owner "$1" "$binary" doctor --home "$1" --json
}

withdraw() { cosigner approve --withdraw --home "$1"; }

# begin HOME CHAIN PROGRAM (NAME CONTENT)…: `cosigner begin` interprets the names of Horcrux's files.
begin() {
    local flags=(--home "$1" --chain-id "$2" --from "$3")
    shift 3
    copies=$(mktemp -d)
    trap 'rm -r "$copies"' EXIT
    while (($#)); do
        mkdir "$copies/$#"
        printf '%s\n' "$2" >"$copies/$#/$1"
        shift 2
    done
    cosigner begin --json "${flags[@]}" --state-file "$copies"/*/*
}
