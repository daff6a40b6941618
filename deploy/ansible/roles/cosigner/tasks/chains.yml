---
# Each import waits for the imports on all other cosigners.
- name: Check that all cosigners can import at once
  ansible.builtin.assert:
    that:
      - cosigner_hosts is subset(ansible_play_batch)
      - ansible_forks >= ansible_play_batch | length
      - cosigner_hosts | map('extract', hostvars, 'cosigner_share_count') | unique | length == 1
    fail_msg: >-
      All of {{ cosigner_hosts | to_json }} must be in this run, with the same number of cosigner_share_files, and
      --forks must be at least the number of hosts.
    quiet: true

- name: Copy the passphrase of the share files
  ansible.builtin.copy:
    src: "{{ cosigner_share_passphrase_file }}"
    dest: "{{ cosigner_secrets_dir }}/share-passphrase"
    mode: "0600"
  changed_when: false
  no_log: true

# A loop over the command itself would continue after a failure, and would let one host run ahead.
- name: Import each share file
  ansible.builtin.include_tasks: import.yml
  loop: "{{ range(cosigner_share_files | length) | list }}"
  loop_control:
    loop_var: cosigner_share_index

- name: Wait for the cosigner
  ansible.builtin.import_tasks: wait.yml
  vars:
    cosigner_acceptable_codes: "{{ cosigner_ignored_reason_codes }}"
