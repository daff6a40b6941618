---
- name: Add the relays to cosigner.toml, and reload
  cosigner_connections:
    binary: "{{ cosigner_binary }}"
    home: "{{ cosigner_home }}"
    relays: "{{ cosigner_relay_entries }}"
    timeout: "{{ cosigner_timeout }}"
  register: cosigner_connected

- name: Wait for the cosigner
  ansible.builtin.import_tasks: wait.yml
  vars:
    cosigner_acceptable_codes: "{{ cosigner_ignored_reason_codes }}"

- name: Back up the new settings
  ansible.builtin.include_tasks: secrets.yml
  vars:
    cosigner_adds_chains: false
  when: cosigner_connected is changed and cosigner_backup_dir | length > 0

# A wrong address or a closed firewall would otherwise show only after the old signer has stopped.
- name: Verify the relays of staged keys
  when: cosigner_staged_relays | length > 0
  vars:
    cosigner_staged_relays: >-
      {{ cosigner_relay_entries | selectattr('chain_id', 'in', cosigner_connected.cosigner.staged)
         | map(attribute='address') }}
  block:
    - name: Run doctor
      ansible.builtin.command: "{{ cosigner_as_user }} doctor --json --home {{ cosigner_home }}"
      register: cosigner_doctor
      changed_when: false
      failed_when: cosigner_doctor.stdout is not match('{')

    - name: Check that doctor has verified each relay
      ansible.builtin.assert:
        that: cosigner_unverified | length == 0
        fail_msg: >-
          These relays could not be verified: {{ cosigner_unverified | join(', ') }}. Run `cosigner doctor` on
          {{ inventory_hostname }} before the cutover.
        quiet: true
      vars:
        cosigner_unverified: >-
          {{ cosigner_staged_relays
             | difference((cosigner_doctor.stdout | from_json).findings | selectattr('level', 'eq', 'ok')
                          | selectattr('relay.address', 'defined') | map(attribute='relay.address')) }}
