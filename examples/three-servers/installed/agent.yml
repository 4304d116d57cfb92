# minijob agent configuration. `minijob agent --print-config` shows the effective value and source of every key.
# `systemctl reload minijob-agent` reloads this file without affecting running tasks.
data_dir: /var/lib/minijob/agent
servers: [10.0.0.1:4650, 10.0.0.2:4650, 10.0.0.3:4650]
join_token_file: /var/lib/minijob/server/join-token
# name: vm7                         defaults to the host name
# token_file: /etc/minijob/token    the token for servers on other hosts
# meta: {rack: r1}                  node metadata for placement
# drain_on_shutdown: 10m            drain the node before the agent exits
# failure_domain: sm1               such as a rack; allocations are spread across failure domains
# reserve: {cpu: 500m, memory: 512MiB}   reserved for the operating system
# volumes: {pgdata: /srv/pg}        directories that jobs may use by name
# allow_paths: [/srv]               jobs may use any path below these directories
# allow_root: false                 whether tasks may run as root
# http: 127.0.0.1:4651              serves /health and /metrics
