# shellcheck shell=bash
# Inspects and changes a Horcrux machine. A function's HOME is Horcrux's home directory.

# horcrux_settings UNIT HOME
horcrux_settings() {
    printf 'home %s\n' "$(realpath -m -- "$2")"
    yaml_fields "$2/config.yaml" 'thresholdMode\.p2pAddr'
}
