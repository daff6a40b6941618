---
galaxy_info:
  author: the authors of cosigner
  description: Installs and upgrades a cosigner cluster and its relays, adds chains and fetches backups
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm]
dependencies: []
