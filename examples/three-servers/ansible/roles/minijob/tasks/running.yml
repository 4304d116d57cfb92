# Decides whether a service needs a restart because its binary was replaced. The check inspects the running
# process, so an interrupted upgrade resumes on the next run.

- name: Find the running binary of {{ minijob_service }}
  ansible.builtin.shell: readlink "/proc/$(systemctl show --property MainPID --value {{ minijob_service }})/exe"
  register: minijob_runs
  changed_when: false
  # The command fails if the service is not running.
  failed_when: false
  check_mode: false

- name: Decide whether to restart the service
  ansible.builtin.set_fact:
    # In check mode, skip services that are not running, because they may not be installed yet.
    minijob_restarts: >-
      {{ (not ansible_check_mode or minijob_runs.stdout | length > 0)
         and (minijob_runs.stdout != minijob_program or minijob_restart | bool
              or (ansible_check_mode and minijob_installed is defined and minijob_installed is changed)) }}
