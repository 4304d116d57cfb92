# Gives a worker that has not enrolled a join token for one use. Workers never get the cluster key.

- name: Check whether the agent has enrolled
  ansible.builtin.stat: {path: /var/lib/minijob/agent/member.pem, get_checksum: false}
  register: minijob_certificate

- name: Create and copy a join token
  when: (minijob_enroll_as | length > 0 or not minijob_certificate.stat.exists) and not ansible_check_mode
  block:
    - name: Create the join token
      ansible.builtin.command:
        argv: >-
          {{ [minijob_program, '--context', 'cluster', 'join-token', 'create', '--quiet', '--uses', '1']
             + (['--node', minijob_enroll_as] if minijob_enroll_as else []) }}
      delegate_to: "{{ groups['minijob_servers'][0] }}"
      register: minijob_join_token
      failed_when: false
      no_log: true

    - name: Check that the join token was created
      ansible.builtin.assert:
        that: minijob_join_token.rc == 0
        fail_msg: "{{ minijob_join_token.stderr }}"
        quiet: true

    - name: Create the configuration directory
      ansible.builtin.file: {path: "{{ minijob_etc }}", state: directory, owner: root, group: root, mode: "0755"}

    - name: Copy the join token
      ansible.builtin.copy:
        content: "{{ minijob_join_token.stdout }}\n"
        dest: "{{ minijob_etc }}/join-token"
        owner: root
        group: root
        mode: "0600"
      no_log: true
