---
- name: Check the variables
  ansible.builtin.import_tasks: check.yml

- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

- name: Install the cosigner
  ansible.builtin.import_tasks: install.yml

- name: Add chains and back up
  ansible.builtin.import_tasks: secrets.yml
  vars:
    cosigner_adds_chains: "{{ cosigner_share_files | length > 0 }}"

- name: Read what the relays need to know
  cosigner_connections:
    binary: "{{ cosigner_binary }}"
    home: "{{ cosigner_home }}"
  register: cosigner_description
  when: cosigner_relay_hosts | length > 0
