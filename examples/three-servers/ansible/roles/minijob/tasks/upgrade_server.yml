# Restarts the server if its binary was replaced. Use `serial: 1`, because a three-server cluster loses its
# quorum if two servers are down.

- name: Check whether the server needs a restart
  ansible.builtin.import_tasks: running.yml
  vars: {minijob_service: minijob-server}

- name: Wait for healthy servers before the restart
  ansible.builtin.import_tasks: wait_healthy.yml
  when: minijob_restarts | bool and not ansible_check_mode

- name: Restart the server
  ansible.builtin.systemd: {name: minijob-server, state: restarted, daemon_reload: true}
  when: minijob_restarts | bool

- name: Wait for healthy servers after the restart
  ansible.builtin.import_tasks: wait_healthy.yml
  when: minijob_restarts | bool and not ansible_check_mode
