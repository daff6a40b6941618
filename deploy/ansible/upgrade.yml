---
# Rolling upgrade: upgrades one cosigner at a time while the others keep signing. The playbook stops if draining a
# cosigner would leave the cluster unable to sign, or if a cosigner is not ready after its upgrade.
#
#   ansible-playbook --inventory hosts upgrade.yml --extra-vars package=target/package/cosigner_0.3.0-1_amd64.deb

- name: Upgrade cosigners
  hosts: cosigners
  serial: 1
  become: true
  tasks:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ package }}"
        dest: /var/cache/cosigner.deb
        mode: "0644"

    - name: Check which services are running
      ansible.builtin.service_facts:

    # Skipped if the cosigner is already stopped, for example after an interrupted upgrade.
    - name: Drain the cosigner
      ansible.builtin.command: runuser -u cosigner -- cosigner drain --home /var/lib/cosigner
      when: ansible_facts.services['cosigner.service'].state == 'running'
      changed_when: true

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/cosigner.deb
        allow_downgrade: true

    - name: Start the cosigner
      ansible.builtin.systemd_service:
        name: cosigner
        state: started

    - name: Wait until the cosigner is ready to sign
      ansible.builtin.uri:
        url: http://127.0.0.1:2223/readyz
      register: answer
      until: answer.status == 200
      retries: 60
      delay: 2
