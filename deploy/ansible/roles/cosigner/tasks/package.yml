---
# The module runs `dpkg --install`, which does not wait for the lock.
- name: Install the package
  ansible.builtin.apt:
    deb: "{{ cosigner_package_copy }}"
    allow_downgrade: true
  when: cosigner_needs_package
  register: cosigner_apt
  until: cosigner_apt.stderr | default('') is not search('locked by another process')
  retries: "{{ cosigner_package_timeout | int // 2 }}"
  delay: 2
