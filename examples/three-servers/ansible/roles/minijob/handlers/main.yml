# If the new configuration is invalid, the daemon logs the error and keeps its current configuration.

- name: Reload minijob-server
  ansible.builtin.systemd: {name: minijob-server, state: reloaded}

- name: Reload minijob-agent
  ansible.builtin.systemd: {name: minijob-agent, state: reloaded}
