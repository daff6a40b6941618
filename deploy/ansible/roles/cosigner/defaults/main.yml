---
# meta/argument_specs.yml describes these variables.
cosigner_hosts: "{{ groups['cosigners'] | default([]) }}"
cosigner_home_source: ""
cosigner_share_files: []
cosigner_share_passphrase_file: ""
cosigner_import_flags: ""
cosigner_backup_dir: ""
cosigner_backup_passphrase_file: ""
cosigner_timeout: 120
cosigner_ignored_reason_codes: [no_key, no_validator]
cosigner_lock_timeout: 600
cosigner_relay_hosts: "{{ groups['cosigner_nodes'] | default([]) }}"
cosigner_relays: []
