# minijob server configuration. `minijob server --print-config` shows the effective value and source of every key.
# `systemctl reload minijob-server` reloads this file.
data_dir: /var/lib/minijob/server
snapshots: {to: /var/backups/minijob, every: 1h, keep: 48}
listen: 10.0.0.1:4650
join: [10.0.0.1:4650, 10.0.0.2:4650, 10.0.0.3:4650]
bootstrap_expect: 3
key_file: /etc/minijob/cluster.key
# name: s1                          defaults to the host name
# advertise: 10.0.0.1:4650          the address for other hosts; defaults to the listen address
