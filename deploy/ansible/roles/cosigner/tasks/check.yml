---
# The tasks that copy secrets hide their errors, so report missing files here.
- name: Check that the files exist on the controller
  ansible.builtin.assert:
    that: cosigner_missing_files | length == 0
    fail_msg: >-
      The share files and passphrase files must be absolute paths of files on the controller.
      Not found: {{ cosigner_missing_files | to_json }}
    quiet: true
  vars:
    cosigner_files: >-
      {{ cosigner_share_files
         + ([cosigner_share_passphrase_file] if cosigner_share_files else [])
         + ([cosigner_backup_passphrase_file] if cosigner_backup_dir else []) }}
    cosigner_missing_files: "{{ cosigner_files | difference(cosigner_files | select('abs') | select('file')) }}"

- name: Check that the directories are absolute paths
  ansible.builtin.assert:
    that: "[cosigner_home_source, cosigner_backup_dir] | select | reject('abs') | length == 0"
    fail_msg: cosigner_home_source and cosigner_backup_dir must be absolute paths.
    quiet: true

- name: Record what the other hosts need to know
  ansible.builtin.set_fact:
    cosigner_share_count: "{{ cosigner_share_files | length }}"
