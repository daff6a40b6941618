---
# Rolling upgrade: upgrades one cosigner at a time while the others keep signing. The playbook stops if draining a
# cosigner would leave the cluster unable to sign, or if a cosigner is not ready after its upgrade. It needs the
# directory roles/ beside it. See docs/ansible.md.
#
#   ansible-playbook --inventory hosts upgrade.yml --extra-vars package=target/package/cosigner_VERSION-1_amd64.deb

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
      vars:
        cosigner_package: "{{ package }}"
