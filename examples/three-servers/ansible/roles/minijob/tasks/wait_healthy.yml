# Waits until the cluster has a leader and every server is reachable, is a voter and has caught up.

- name: Wait until all servers are healthy
  block:
    - name: Poll the server list
      ansible.builtin.command:
        argv: ["{{ minijob_program }}", --context, cluster, server, members, --json]
      register: minijob_members
      changed_when: false
      check_mode: false
      retries: "{{ minijob_health_timeout | int }}"
      delay: 1
      until: >-
        minijob_members.rc == 0
        and (minijob_members.stdout | from_json)['items'] | length == minijob_servers | length
        and (minijob_members.stdout | from_json)['items'] | rejectattr('reachable') | list | length == 0
        and (minijob_members.stdout | from_json)['items'] | rejectattr('voter') | list | length == 0
        and (minijob_members.stdout | from_json)['items'] | selectattr('leader') | list | length == 1
        and (minijob_members.stdout | from_json)['items'] | map(attribute='lag', default=minijob_lag_max) | max < minijob_lag_max
  rescue:
    - name: Abort the upgrade
      ansible.builtin.fail:
        msg: >-
          The upgrade was aborted because not all {{ minijob_servers | length }} servers are healthy. Run
          `sudo minijob server members` on {{ inventory_hostname }}, fix the problem and run the playbook again.
