---
# Installing the package would restart all cosigners at once.
- name: Check that no upgrade is needed
  ansible.builtin.assert:
    that: not cosigner_needs_upgrade
    fail_msg: >-
      The installed version is not {{ cosigner_offered.stdout }}. Upgrade one host at a time first, as site.yml does.
    quiet: true

- name: Check that the home directory may be copied
  ansible.builtin.include_tasks: home_check.yml
  when: not cosigner_has_home

- name: Install the package
  ansible.builtin.import_tasks: package.yml
  vars:
    cosigner_package_timeout: "{{ cosigner_lock_timeout }}"

- name: Copy the home directory
  ansible.builtin.include_tasks: home.yml
  when: not cosigner_has_home

- name: Enable and start the service
  ansible.builtin.systemd_service:
    name: cosigner
    enabled: true
    state: started

- name: Wait for the cosigner
  ansible.builtin.import_tasks: wait.yml
  vars:
    cosigner_acceptable_codes: "{{ cosigner_ignored_reason_codes }}"
