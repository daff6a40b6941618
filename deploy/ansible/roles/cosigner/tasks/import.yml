---
- name: Copy the share file
  ansible.builtin.copy:
    src: "{{ cosigner_share_files[cosigner_share_index] }}"
    dest: "{{ cosigner_secrets_dir }}/{{ cosigner_share_index }}.share"
    mode: "0600"
  changed_when: false
  no_log: true

- name: Import the share file
  ansible.builtin.command: >-
    {{ cosigner_binary }} share import {{ cosigner_secrets_dir }}/{{ cosigner_share_index }}.share
    --home {{ cosigner_home }} --passphrase-file {{ cosigner_secrets_dir }}/share-passphrase
    --json --wait {{ cosigner_timeout }} {{ cosigner_import_flags }}
  register: cosigner_import
  changed_when: cosigner_import.stdout is match('{') and (cosigner_import.stdout | from_json).changed is true
