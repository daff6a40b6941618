---
- name: Check that only one host is being upgraded
  ansible.builtin.assert:
    that: ansible_play_batch | length == 1
    fail_msg: "Upgrade in a play with `serial: 1`."
    quiet: true

- name: Replace the package
  block:
    # Automatic updates can hold the lock for minutes. The cosigner keeps signing meanwhile.
    - name: Wait until no other process has the dpkg lock
      ansible.builtin.command: lslocks --noheadings --notruncate --output COMMAND,PID,PATH
      when: cosigner_needs_package
      register: cosigner_locks
      until: "'/var/lib/dpkg/lock' not in cosigner_locks.stdout"
      retries: "{{ cosigner_lock_timeout | int // 2 if cosigner_is_running else 5 }}"
      delay: 2
      changed_when: false

    - name: Read the status before the upgrade
      ansible.builtin.command: "{{ cosigner_as_user }} status --json --home {{ cosigner_home }}"
      register: cosigner_before
      changed_when: false
      failed_when: cosigner_is_running and cosigner_before.stdout is not match('{')

    # This cosigner may need a few seconds to see that the previous one is back.
    - name: Drain the cosigner
      ansible.builtin.command: "{{ cosigner_as_user }} drain --home {{ cosigner_home }}"
      when: cosigner_is_running and cosigner_needs_package
      register: cosigner_drain
      until: cosigner_drain.rc == 0
      retries: 4
      delay: 2
      changed_when: cosigner_drain.rc == 0

    # A cosigner that could reach a node must reach one again. Otherwise a broken release would spread to all hosts.
    - name: Record the upgrade
      ansible.builtin.copy:
        content: "{{ {'had_node': cosigner_had_node} | to_json }}\n"
        dest: "{{ cosigner_upgrade_record }}"
        mode: "0644"
        force: false
      vars:
        cosigner_had_node: "{{ cosigner_is_running and 'no_validator' not in (cosigner_before.stdout | from_json).not_ready }}"

    - name: Install the package
      ansible.builtin.import_tasks: package.yml
      vars:
        # Another process may have taken the lock since the wait. The cosigner is drained, so give up soon.
        cosigner_package_timeout: 10
  always:
    # After a failure, this starts the previous version again.
    - name: Start the cosigner
      ansible.builtin.systemd_service:
        name: cosigner
        state: started

- name: Read the record of the upgrade
  ansible.builtin.slurp:
    src: "{{ cosigner_upgrade_record }}"
  register: cosigner_record

- name: Wait for the cosigner
  ansible.builtin.import_tasks: wait.yml
  vars:
    cosigner_acceptable_codes: >-
      {{ cosigner_ignored_reason_codes
         | difference(['no_validator'] if (cosigner_record.content | b64decode | from_json).had_node else []) }}

- name: Record that the upgrade is complete
  ansible.builtin.file:
    path: "{{ cosigner_upgrade_record }}"
    state: absent
