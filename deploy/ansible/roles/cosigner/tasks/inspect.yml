---
- name: Refuse check mode
  ansible.builtin.assert:
    that: not ansible_check_mode
    fail_msg: The role does not support --check, because it must copy files to find out what would change.
    quiet: true

# The controller may lack dpkg, so the host reads the version.
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ cosigner_package }}"
    dest: "{{ cosigner_package_copy }}"
    mode: "0644"

- name: Read the package's version
  ansible.builtin.command: dpkg-deb --field {{ cosigner_package_copy }} Version
  register: cosigner_offered
  changed_when: false

- name: Read the installed version
  ansible.builtin.command:
    argv: [dpkg-query, --show, "--showformat=${db:Status-Status} ${Version}", cosigner]
    expand_argument_vars: false
  register: cosigner_installed
  changed_when: false
  failed_when: cosigner_installed.rc not in [0, 1]

- name: Read the state of the service
  ansible.builtin.command: systemctl show --property ActiveState,UnitFileState cosigner # noqa: command-instead-of-module
  register: cosigner_unit
  changed_when: false

- name: Look for a home directory
  ansible.builtin.stat:
    path: "{{ cosigner_home }}/cosigner.toml"
    get_checksum: false
  register: cosigner_settings
