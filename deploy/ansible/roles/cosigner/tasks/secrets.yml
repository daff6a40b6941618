---
- name: Add chains and back up
  vars:
    # Ansible stages every upload here. Its default is on the disk.
    ansible_remote_tmp: /dev/shm
  block:
    - name: Create a private directory for the secrets
      ansible.builtin.file:
        path: "{{ cosigner_secrets_dir }}"
        state: directory
        owner: root
        mode: "0700"
      when: cosigner_adds_chains or cosigner_backup_dir | length > 0
      changed_when: false

    - name: Add chains
      ansible.builtin.include_tasks: chains.yml
      when: cosigner_adds_chains

    - name: Back up
      ansible.builtin.include_tasks: backup.yml
      when: cosigner_backup_dir | length > 0
  always:
    - name: Remove the secrets
      ansible.builtin.file:
        path: "{{ cosigner_secrets_dir }}"
        state: absent
      changed_when: false
