# The configuration directory of `minijob up`. It cannot be changed.
minijob_etc: /etc/minijob
# A server counts as caught up if it lags by fewer Raft log entries than this. A busy cluster rarely reaches 0.
minijob_lag_max: 1000

minijob_is_server: "{{ inventory_hostname in groups['minijob_servers'] }}"

# On a worker, `minijob up` uses the join token that is installed.
minijob_up_flags: >-
  {{ ['--join', minijob_servers | join(',')]
     + (['--key-file', minijob_etc ~ '/cluster.key'] if minijob_is_server else []) }}
