---
argument_specs:
  main:
    short_description: Install a cluster, add chains and fetch backups
    description: Run this on all cosigners at once. It never overwrites a home directory, and never runs a cutover.
    options:
      cosigner_package: &package
        description: The Debian package, on the controller.
        type: path
        required: true
      cosigner_timeout: &timeout
        description: How many seconds to wait for a cosigner to become ready, and for each import.
        type: int
        default: 120
      cosigner_ignored_reason_codes: &ignored_reason_codes
        description: The reason codes that do not keep a cosigner from counting as ready.
        type: list
        elements: str
        default: [ceiling_reached, no_key, no_validator]
      cosigner_hosts:
        description: The inventory names of all cosigners of the cluster. Defaults to the group C(cosigners).
        type: list
        elements: str
      cosigner_home_source:
        description: This host's new home directory, on the controller. It is used once, for a new cluster.
        type: str
        default: ""
      cosigner_share_files:
        description: This host's share files, on the controller, in the same order for every host.
        type: list
        elements: str
        default: []
      cosigner_share_passphrase_file:
        description: The file with the passphrase of the share files, on the controller.
        type: str
        default: ""
      cosigner_backup_dir:
        description: The directory on the controller that receives the backups. If it is empty, no backup is made.
        type: str
        default: ""
      cosigner_backup_passphrase_file:
        description: The file with the passphrase of this host's backup, on the controller.
        type: str
        default: ""

  upgrade:
    short_description: Upgrade one cosigner if its version differs from the package's
    description: "Run this in a play with C(serial: 1)."
    options:
      cosigner_package: *package
      cosigner_timeout: *timeout
      cosigner_ignored_reason_codes: *ignored_reason_codes
