---
# The package's unit fixes these two paths.
cosigner_binary: /usr/bin/cosigner
cosigner_home: /var/lib/cosigner

# Earlier releases cannot be run as root.
cosigner_as_user: runuser -u cosigner -- {{ cosigner_binary }}

cosigner_package_copy: /var/cache/cosigner.deb
cosigner_staged_home: /var/lib/cosigner.ansible-new
# Exists from the drain until the upgraded cosigner is ready.
cosigner_upgrade_record: /var/lib/cosigner.ansible-upgrade
# On the controller. It is inside the directory, so that later copies of the directory have it too.
cosigner_used_marker: "{{ cosigner_home_source }}/USED"
# In memory. The name is fixed, so that the next run removes what an interrupted run has left.
cosigner_secrets_dir: /run/cosigner-ansible

# These depend on the results of tasks/inspect.yml.
cosigner_has_home: "{{ cosigner_settings.stat.exists }}"
cosigner_is_running: "{{ 'ActiveState=active' in cosigner_unit.stdout_lines }}"
cosigner_needs_package: "{{ cosigner_installed.stdout != 'installed ' ~ cosigner_offered.stdout }}"
cosigner_needs_upgrade: >-
  {{ cosigner_needs_package and (cosigner_is_running or (cosigner_has_home and
     cosigner_installed.stdout.split(' ')[0] not in ['', 'not-installed', 'config-files'])) }}

# The relays that tasks/relay.yml has set up in this run.
cosigner_relay_entries: >-
  {{ cosigner_relay_hosts | map('extract', hostvars) | selectattr('cosigner_started.relays', 'defined')
     | map(attribute='cosigner_started.relays') | flatten }}
