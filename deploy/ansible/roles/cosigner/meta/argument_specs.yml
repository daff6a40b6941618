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
        default: [no_key, no_validator]
      cosigner_lock_timeout: &lock_timeout
        description: How many seconds to wait for the dpkg lock.
        type: int
        default: 600
      cosigner_relay_hosts: &relay_hosts
        description: The inventory names of the machines with this cluster's relays. Defaults to the group C(cosigner_nodes).
        type: list
        elements: str
      cosigner_hosts: &hosts
        description: The inventory names of all cosigners of the cluster. Defaults to the group C(cosigners).
        type: list
        elements: str
      cosigner_home_source:
        description: This host's new home directory, on the controller. It is used once, for a new cluster.
        type: str
        default: ""
      cosigner_import_flags:
        description: Further flags for `cosigner share import`, which a recovered cluster needs.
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
      cosigner_lock_timeout: *lock_timeout

  relay:
    short_description: Install, upgrade and start the relays on a node's machine
    description: "Run this after C(main) has run on the cosigners, in a play with C(serial: 1). It never touches the node."
    options:
      cosigner_package: *package
      cosigner_timeout: *timeout
      cosigner_lock_timeout: *lock_timeout
      cosigner_hosts: *hosts
      cosigner_relays:
        description: One relay for each node on this machine.
        type: list
        elements: dict
        default: []
        options:
          chain_id:
            description: The node's chain.
            type: str
            required: true
          listen:
            description: The IP address and port on which the relay listens for the cosigners.
            type: str
            required: true
          node:
            description: The node's C(priv_validator_laddr).
            type: str
            required: true
          name:
            description: The name of the relay's file and service. Defaults to the chain ID.
            type: str
          address:
            description: The host and port that the cosigners dial. Defaults to C(listen).
            type: str
          ops_listen:
            description: The address for health checks and metrics. A new relay gets the next loopback port from 2224.
            type: str
          replaces:
            description: The node's previous address in cosigner.toml, which is removed once the relay has the node.
            type: str

  connect:
    short_description: Connect a cosigner to the relays
    description: Run this on the cosigners after C(relay), in the same playbook.
    options:
      cosigner_timeout: *timeout
      cosigner_ignored_reason_codes: *ignored_reason_codes
      cosigner_relay_hosts: *relay_hosts
