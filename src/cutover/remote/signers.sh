# shellcheck shell=bash
# Finds the settings of remote signers through their units, and prints the public fields.

# Prints the unit's working directory as a TOML comment, and then its settings.
tmkms_settings() {
    local directory word file
    local -A files=()
    directory=$(unit_directory "$1")
    while IFS= read -r word; do
        [[ $word == *.toml ]] || continue
        word=${word#--config=} word=${word#-c} word=${word#=}
        file=$(resolve "$directory" "$word")
        [[ ! -f $file ]] || files[$file]=1
    done < <(unit_words "$1")
    if ((${#files[@]} == 0)); then
        file=$(unit_variable "$1" TMKMS_CONFIG_FILE)
        files[$(resolve "$directory" "${file:-tmkms.toml}")]=1
    fi

    printf '# %s\n' "$directory"
    for file in "${!files[@]}"; do
        [[ -f $file ]] || fail "unit $1 does not run tmkms, or its settings are not at $file. Cut over by hand"
        toml_fields "$file" 'chain|validator|providers\.softsign' \
            'chain\.(id|state_file)|validator\.chain_id|providers\.softsign\.path'
    done
}

kms_settings() {
    local home
    home=$(resolve "$(unit_directory "$1")" "$(unit_flag "$1" --home)")
    [[ -f $home/kms.yaml ]] || fail "unit $1 does not run cosmos/kms, or its settings are not in $home. Cut over by hand"
    printf 'home %s\n' "$home"
    yaml_fields "$home/kms.yaml" 'chains\.(id|state_file)|keys\.key_file|grpc\.listen'
}

cometkms_settings() {
    local home user_home
    home=$(unit_flag "$1" --home)
    user_home=$(unit_variable "$1" HOME)
    [[ -n $user_home ]] || user_home=$(unit_user_home "$1")
    # shellcheck disable=SC2088 # CometKMS expands it
    home=${home:-'~/.cmkms'}
    [[ $home != '~'* ]] || home=$user_home${home#'~'}
    printf 'home %s\n' "$(resolve "$(unit_directory "$1")" "$home")"
}
