---
- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

- name: Check that the package would restart no cosigner
  ansible.builtin.assert:
    that: not cosigner_needs_upgrade
    fail_msg: This machine also has a cosigner, with another version than {{ cosigner_offered.stdout }}. Upgrade it first.
    quiet: true

- name: Install the package
  ansible.builtin.import_tasks: package.yml
  vars:
    cosigner_package_timeout: "{{ cosigner_lock_timeout }}"

- name: Configure and start the relays
  cosigner_relay:
    binary: "{{ cosigner_binary }}"
    relays: "{{ cosigner_relays }}"
    cosigners: >-
      {{ cosigner_hosts | map('extract', hostvars) | selectattr('cosigner_description.cosigner', 'defined')
         | map(attribute='cosigner_description.cosigner') }}
    timeout: "{{ cosigner_timeout }}"
  register: cosigner_started
