---
# Installs or upgrades a cluster, adds chains and fetches backups. See docs/ansible.md.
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

- name: Install cosigners, add chains and fetch backups
  hosts: cosigners
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - cosigner
