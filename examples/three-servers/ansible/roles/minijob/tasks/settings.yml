# Manages one marked block in each configuration file and leaves the rest unchanged. The file is validated
# before it is written.

- name: Check whether server.yml exists
  ansible.builtin.stat: {path: "{{ minijob_etc }}/server.yml"}
  register: minijob_server_file

- name: Check whether agent.yml exists
  ansible.builtin.stat: {path: "{{ minijob_etc }}/agent.yml"}
  register: minijob_agent_file

- name: Write the server settings
  ansible.builtin.blockinfile:
    path: "{{ minijob_etc }}/server.yml"
    marker: "# {mark} ANSIBLE MANAGED BLOCK (minijob_server_settings)"
    block: "{{ minijob_server_settings | to_nice_yaml(indent=2) if minijob_server_settings else '' }}"
    validate: "{{ minijob_program }} server --print-config --config %s"
  when: minijob_server_file.stat.exists
  notify: Reload minijob-server

- name: Write the agent settings
  ansible.builtin.blockinfile:
    path: "{{ minijob_etc }}/agent.yml"
    marker: "# {mark} ANSIBLE MANAGED BLOCK (minijob_agent_settings)"
    block: "{{ minijob_agent_settings | to_nice_yaml(indent=2) if minijob_agent_settings else '' }}"
    validate: "{{ minijob_program }} agent --print-config --config %s"
  when: minijob_agent_file.stat.exists
  notify: Reload minijob-agent
