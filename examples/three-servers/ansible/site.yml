# Sets up a cluster on the hosts in the inventory, and upgrades it if the binary has changed:
#
#     ansible-playbook -i inventory site.yml --ask-become-pass
#
# The playbook is idempotent. Add `--check --diff` to preview the changes.

- name: Set up the servers
  hosts: minijob_servers
  become: true
  gather_facts: false
  # The cluster forms only when all servers are up, so this play must not use `serial`.
  roles: [minijob]

- name: Set up the workers
  hosts: minijob_agents
  become: true
  gather_facts: false
  roles: [minijob]

- name: Upgrade the servers one at a time
  hosts: minijob_servers
  become: true
  gather_facts: false
  serial: 1
  # Abort the upgrade if any server fails.
  max_fail_percentage: 0
  tasks:
    - name: Upgrade the server
      ansible.builtin.import_role: {name: minijob, tasks_from: upgrade_server}

- name: Upgrade the agents without stopping tasks
  hosts: minijob
  become: true
  gather_facts: false
  serial: [1, "25%"]
  max_fail_percentage: 0
  tasks:
    - name: Upgrade the agent
      ansible.builtin.import_role: {name: minijob, tasks_from: upgrade_agent}
