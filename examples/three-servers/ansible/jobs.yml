# Deploys the cluster's jobs. The module runs the minijob CLI as root on the first server, using the context
# that `minijob up` created there.
#
#     ansible-playbook -i inventory jobs.yml --ask-become-pass

- name: Deploy jobs
  hosts: minijob_servers[0]
  become: true
  gather_facts: false
  tasks:
    - name: Deploy the web service
      minijob_job:
        name: web
        content: "{{ lookup('file', playbook_dir + '/../web.yml') }}"
        context: cluster
