---
- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

# Without this record, a second run would skip a cosigner that its upgrade has broken, and continue with the next.
- name: Look for an unfinished upgrade
  ansible.builtin.stat:
    path: "{{ cosigner_upgrade_record }}"
  register: cosigner_unfinished

- name: Upgrade the cosigner
  ansible.builtin.include_tasks: upgrade_host.yml
  when: cosigner_needs_upgrade or (cosigner_has_home and cosigner_unfinished.stat.exists)
