# Role variables. `minijob_binary` and `minijob_key_file` are required.

# The path of the minijob binary on the Ansible controller. To upgrade, point this to a newer binary.
minijob_binary: ""

# The path of the cluster key on the Ansible controller. Create the key with `minijob operator key FILE` and
# keep it in Ansible Vault. Only the servers get it.
minijob_key_file: ""

# The node name under which a worker enrolls again. Set it for one run, with `--limit HOST -e`, after the host was
# reinstalled or renamed, or its certificate has expired.
minijob_enroll_as: ""

# The path at which the binary is installed on each host.
minijob_program: /usr/local/bin/minijob

# The server addresses, which must be the same on every host. A host with one of these addresses runs a server
# and an agent. All other hosts run only an agent.
minijob_servers: "{{ groups['minijob_servers'] | map('extract', hostvars, 'ansible_host') | list }}"

# Additional keys for /etc/minijob/server.yml and agent.yml (see docs/reference/configuration.md). Example:
#   minijob_agent_settings: {failure_domain: rack1, meta: {disks: ssd}, reserve: {cpu: 500m, memory: 512MiB}}
# Reloadable keys take effect immediately. To apply other keys, run with `-e minijob_restart=true`.
# Do not set `data_dir`, `listen`, `join`, `bootstrap_expect`, `servers`, `key_file` or `join_token_file`:
# `minijob up` writes them.
minijob_server_settings: {}
minijob_agent_settings: {}

# Whether to perform a rolling restart even if the binary has not changed.
minijob_restart: false

# The seconds to wait after a restart for all servers to be healthy, or for an agent's node to be up.
minijob_health_timeout: 120
