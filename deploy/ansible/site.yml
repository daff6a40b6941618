---
# Installs or upgrades a cluster and its relays, and adds chains. See docs/ansible.md.
#
#   ansible-playbook --inventory hosts.yml site.yml

- name: Upgrade cosigners
  hosts: cosigners
  serial: 1
  any_errors_fatal: true
  become: true
  gather_facts: false
  tasks:
    - name: Upgrade the cosigner if its version differs
      ansible.builtin.import_role:
        name: cosigner
        tasks_from: upgrade

- name: Install cosigners and add chains
  hosts: cosigners
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - cosigner

- name: Install and upgrade relays
  hosts: cosigner_nodes
  serial: 1
  any_errors_fatal: true
  become: true
  gather_facts: false
  tasks:
    - name: Set up this machine's relays
      ansible.builtin.import_role:
        name: cosigner
        tasks_from: relay
      when: cosigner_relays | length > 0

- name: Connect the cosigners to the relays
  hosts: cosigners
  any_errors_fatal: true
  become: true
  gather_facts: false
  tasks:
    - name: Connect the cosigner
      ansible.builtin.import_role:
        name: cosigner
        tasks_from: connect
      when: cosigner_relay_entries | length > 0
