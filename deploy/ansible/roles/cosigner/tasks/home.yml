---
# The directory is assembled beside its final place, so that an interrupted run leaves no partial home directory.
- name: Install the home directory
  vars:
    # Ansible stages every upload here. Its default is on the disk.
    ansible_remote_tmp: /dev/shm
  block:
    - name: Remove what an interrupted copy has left
      ansible.builtin.file:
        path: "{{ cosigner_staged_home }}"
        state: absent

    - name: Create a private directory for the copy
      ansible.builtin.file:
        path: "{{ cosigner_staged_home }}"
        state: directory
        mode: "0700"

    - name: Copy the files
      ansible.builtin.copy:
        src: "{{ cosigner_home_source }}/"
        dest: "{{ cosigner_staged_home }}/"
        mode: "0600"
        directory_mode: "0700"
      diff: false

    - name: Give the files to the service's user
      ansible.builtin.file:
        path: "{{ cosigner_staged_home }}"
        owner: cosigner
        group: cosigner
        mode: u=rwX,go=
        recurse: true

    - name: Write the files to the disk
      ansible.builtin.command: sync --file-system {{ cosigner_staged_home }}
      changed_when: false

    # This comes first, so that no home directory is ever in place without its marker.
    - name: Mark the directory on the controller as used
      ansible.builtin.copy:
        content: |
          This directory was installed on {{ inventory_hostname }} at {{ now(utc=true, fmt='%F %T') }} UTC.
          Delete the directory. Installing it again can cause a double sign.
        dest: "{{ cosigner_used_marker }}"
        mode: "0600"
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
        ansible_remote_tmp: ~/.ansible/tmp

    # This fails instead of replacing a directory that has any content.
    - name: Move the home directory into place
      ansible.builtin.command: mv --no-target-directory {{ cosigner_staged_home }} {{ cosigner_home }}
      changed_when: true
  always:
    - name: Remove an unfinished copy
      ansible.builtin.file:
        path: "{{ cosigner_staged_home }}"
        state: absent
