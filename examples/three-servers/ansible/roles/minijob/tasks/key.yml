# Installs the cluster key. An existing key is never replaced, because that could lock the host out of its cluster.

- name: Check for an existing cluster key
  ansible.builtin.stat: {path: "{{ minijob_etc }}/cluster.key"}
  register: minijob_key

- name: Read the existing cluster key
  ansible.builtin.slurp: {src: "{{ minijob_etc }}/cluster.key"}
  register: minijob_existing_key
  when: minijob_key.stat.exists
  no_log: true

- name: Verify that the existing key matches
  ansible.builtin.assert:
    that: (minijob_existing_key.content | b64decode | trim) == (lookup('ansible.builtin.file', minijob_key_file) | trim)
    fail_msg: >-
      {{ minijob_etc }}/cluster.key differs from {{ minijob_key_file }}, so this host belongs to another cluster.
      To move the host, run `minijob down --purge` on it, delete its key file and run the playbook again.
    quiet: true
  when: minijob_key.stat.exists

- name: Create the configuration directory
  ansible.builtin.file: {path: "{{ minijob_etc }}", state: directory, owner: root, group: root, mode: "0755"}

- name: Copy the cluster key
  ansible.builtin.copy:
    src: "{{ minijob_key_file }}"
    dest: "{{ minijob_etc }}/cluster.key"
    owner: root
    group: root
    mode: "0600"
  when: not minijob_key.stat.exists
  no_log: true
