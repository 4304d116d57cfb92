# `minijob up` is idempotent, and its JSON output reports whether it changed anything.

- name: Check whether the agent unit is installed
  ansible.builtin.stat: {path: /etc/systemd/system/minijob-agent.service}
  register: minijob_unit

- name: Join the cluster
  ansible.builtin.command:
    argv: "{{ [minijob_program, 'up', '--json'] + minijob_up_flags }}"
  register: minijob_up
  changed_when: (minijob_up.stdout | from_json).changed
  when: not ansible_check_mode

- name: Report the join command in check mode
  ansible.builtin.debug: {msg: "minijob up {{ minijob_up_flags | join(' ') }}"}
  changed_when: true
  when: ansible_check_mode and not minijob_unit.stat.exists
