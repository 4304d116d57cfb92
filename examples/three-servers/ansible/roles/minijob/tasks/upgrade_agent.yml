# Restarts the agent if its binary was replaced, and waits until the node is up. Tasks keep running.

- name: Check whether the agent needs a restart
  ansible.builtin.import_tasks: running.yml
  vars: {minijob_service: minijob-agent}

- name: Restart the agent
  ansible.builtin.systemd: {name: minijob-agent, state: restarted, daemon_reload: true}
  when: minijob_restarts | bool

- name: Read the node name
  ansible.builtin.command:
    argv: ["{{ minijob_program }}", agent, --print-config, --config, "{{ minijob_etc }}/agent.yml"]
  register: minijob_agent_config
  changed_when: false
  when: minijob_restarts | bool and not ansible_check_mode

- name: Wait until the node is up
  ansible.builtin.command:
    argv:
      - "{{ minijob_program }}"
      - --context
      - cluster
      - node
      - status
      - --json
      - "{{ minijob_agent_config.stdout | regex_search('(?m)^name: (\\S+)', '\\1') | first }}"
  register: minijob_node
  changed_when: false
  delegate_to: "{{ groups['minijob_servers'][0] }}"
  retries: "{{ minijob_health_timeout | int }}"
  delay: 1
  until: minijob_node.rc == 0 and (minijob_node.stdout | from_json).liveness == 'up'
  when: minijob_restarts | bool and not ansible_check_mode
