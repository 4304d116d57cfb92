# Installs minijob and joins the host to the cluster. Restarts are left to upgrade_server.yml and
# upgrade_agent.yml.

- name: Check the required variables
  ansible.builtin.assert:
    that: [minijob_binary | length > 0, minijob_key_file | length > 0, minijob_servers | length > 0]
    fail_msg: >-
      Set minijob_binary and minijob_key_file to files on the Ansible controller, and set ansible_host for
      every host in the group minijob_servers. See inventory.example.
    quiet: true
  tags: [minijob_files]

- name: Install the binary
  ansible.builtin.copy:
    src: "{{ minijob_binary }}"
    dest: "{{ minijob_program }}"
    owner: root
    group: root
    mode: "0755"
  register: minijob_installed
  # A diff of a binary file is not useful.
  diff: false
  tags: [minijob_files]

- name: Install the cluster key
  ansible.builtin.import_tasks: key.yml
  when: minijob_is_server
  tags: [minijob_files]

- name: Install a join token
  ansible.builtin.import_tasks: join_token.yml
  when: not minijob_is_server

- name: Join the cluster
  ansible.builtin.import_tasks: join.yml

- name: Apply the settings from the inventory
  ansible.builtin.import_tasks: settings.yml
