---
# No backup stays on the host. The latest one is sent back to it, because only the cosigner can tell if it is current.
- name: Create this host's backup directory on the controller
  ansible.builtin.file:
    path: "{{ cosigner_backup_dir }}/{{ inventory_hostname }}"
    state: directory
    mode: "0700"
  delegate_to: localhost
  become: false
  vars: &on_controller
    ansible_become: false
    ansible_remote_tmp: ~/.ansible/tmp

- name: Find the latest backup
  ansible.builtin.set_fact:
    cosigner_latest_backup: >-
      {{ query('ansible.builtin.fileglob', cosigner_backup_dir ~ '/' ~ inventory_hostname ~ '/[0-9]*Z.backup')
         | max | default('') }}
    cosigner_new_backup: "{{ cosigner_backup_dir }}/{{ inventory_hostname }}/{{ now(utc=true, fmt='%Y%m%dT%H%M%SZ') }}.backup"

- name: Copy the passphrase of the backup
  ansible.builtin.copy:
    src: "{{ cosigner_backup_passphrase_file }}"
    dest: "{{ cosigner_secrets_dir }}/backup-passphrase"
    mode: "0600"
  changed_when: false
  no_log: true

- name: Compare the latest backup with the home directory
  when: cosigner_latest_backup | length > 0
  block:
    - name: Copy the latest backup
      ansible.builtin.copy:
        src: "{{ cosigner_latest_backup }}"
        dest: "{{ cosigner_secrets_dir }}/latest.backup"
        mode: "0600"
      changed_when: false
      no_log: true

    # Exit code 3: the file is not a current backup.
    - name: Check whether the latest backup is current
      ansible.builtin.command: >-
        {{ cosigner_binary }} backup --home {{ cosigner_home }} --out {{ cosigner_secrets_dir }}/latest.backup
        --passphrase-file {{ cosigner_secrets_dir }}/backup-passphrase --json
      register: cosigner_comparison
      changed_when: false
      failed_when: cosigner_comparison.rc not in [0, 3]

- name: Make a new backup
  when: cosigner_latest_backup | length == 0 or cosigner_comparison.rc == 3
  block:
    - name: Remove the backup of an interrupted run
      ansible.builtin.file:
        path: "{{ cosigner_secrets_dir }}/new.backup"
        state: absent

    - name: Write the backup
      ansible.builtin.command: >-
        {{ cosigner_binary }} backup --home {{ cosigner_home }} --out {{ cosigner_secrets_dir }}/new.backup
        --passphrase-file {{ cosigner_secrets_dir }}/backup-passphrase --json
      changed_when: true

    - name: Fetch the backup
      ansible.builtin.fetch:
        src: "{{ cosigner_secrets_dir }}/new.backup"
        dest: "{{ cosigner_new_backup }}"
        flat: true

    - name: Restrict the permissions of the backup
      ansible.builtin.file:
        path: "{{ cosigner_new_backup }}"
        mode: "0600"
      delegate_to: localhost
      become: false
      vars: *on_controller
