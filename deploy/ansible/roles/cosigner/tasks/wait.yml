---
# /readyz also answers 503 without a key or a node, which is normal while a cluster is being set up.
- name: Wait until the cosigner is ready
  ansible.builtin.command: "{{ cosigner_as_user }} status --json --home {{ cosigner_home }}"
  register: cosigner_status
  until:
    - cosigner_status.stdout is match('{')
    - (cosigner_status.stdout | from_json).not_ready is subset(cosigner_acceptable_codes)
  retries: "{{ cosigner_timeout | int // 2 }}"
  delay: 2
  changed_when: false
  failed_when: false
  # The next task reports the failure, without the whole status.
  ignore_errors: true
  no_log: true

- name: Check that the cosigner is ready
  ansible.builtin.assert:
    that: cosigner_reasons | length == 0
    fail_msg: >-
      The cosigner is not ready: {{ cosigner_reasons | join(', ') }}. Run `cosigner doctor` and
      `journalctl --unit cosigner` on {{ inventory_hostname }}.
    quiet: true
  vars:
    cosigner_reasons: >-
      {{ (cosigner_status.stdout | from_json).not_ready | difference(cosigner_acceptable_codes)
         if cosigner_status.stdout is match('{') else [cosigner_status.stderr] }}
