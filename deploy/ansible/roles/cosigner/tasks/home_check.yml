---
# A home directory on the controller has the watermarks from before the first signature. Copying it to a machine that
# was wiped is a rollback, which can cause a double sign. Two independent checks prevent that: the directory must not
# be marked as used, and no cosigner of the cluster may be in service. Neither notices an unmarked copy of the
# directories after all machines were wiped.

- name: Check that the cluster is new
  ansible.builtin.assert:
    that:
      - inventory_hostname in cosigner_hosts
      - cosigner_hosts is subset(ansible_play_batch)
      - >-
        cosigner_hosts | map('extract', hostvars, ['cosigner_unit', 'stdout_lines']) | flatten
        | intersect(['ActiveState=active', 'UnitFileState=enabled']) | length == 0
    fail_msg: >-
      {{ inventory_hostname }} has no home directory. The role copies one only for a new cluster: all of
      {{ cosigner_hosts | to_json }} must be in this run, and none may have an enabled or running service. If this
      machine has lost its home directory, use `cosigner restore`. See docs/recovery.md.
    quiet: true

- name: Check that the home directory on the controller is unused
  ansible.builtin.assert:
    that: cosigner_used_marker is not exists
    fail_msg: >-
      {{ cosigner_home_source }} was already installed once, and a second copy could cause a double sign. Use
      `cosigner restore`. See docs/recovery.md.
    quiet: true
  when: cosigner_home_source | length > 0

- name: Check that the controller has a home directory
  ansible.builtin.assert:
    that:
      - cosigner_home_source | length > 0
      - (cosigner_home_source ~ '/cosigner.toml') is file
    fail_msg: >-
      {{ inventory_hostname }} has no home directory, and cosigner_home_source ("{{ cosigner_home_source }}") has no
      cosigner.toml.
    quiet: true

- name: Record which cosigner this host will be
  ansible.builtin.set_fact:
    cosigner_source_hash: "{{ lookup('ansible.builtin.file', cosigner_home_source ~ '/cosigner.toml') | hash('sha256') }}"

- name: Check that no other host gets the same home directory
  ansible.builtin.assert:
    that: >-
      cosigner_hosts | map('extract', hostvars) | selectattr('cosigner_source_hash', 'defined')
      | selectattr('cosigner_source_hash', 'eq', cosigner_source_hash) | length == 1
    fail_msg: Several hosts have the same home directory. Set cosigner_home_source for each host.
    quiet: true

- name: Look for the remains of a home directory
  ansible.builtin.stat:
    path: "{{ cosigner_home }}"
  register: cosigner_remains

- name: Check that nothing would be overwritten
  ansible.builtin.assert:
    that: not cosigner_remains.stat.exists
    fail_msg: "{{ cosigner_home }} exists, but has no cosigner.toml. The role never writes into an existing directory."
    quiet: true
