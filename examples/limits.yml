# A task with limits on memory, CPU, processes and open files. It soon exceeds its memory limit and is killed.
#
#   minijob run --detach examples/limits.yml
#   minijob status limits
#
# The agent must be able to create cgroups, so run it as root or in a systemd unit with `Delegate=yes`.
name: limits
type: batch
command: /bin/sh
args:
  - -c
  - |
    echo "open files: $(ulimit -n), niceness: $(nice)"
    text=x
    while true; do text="$text$text"; done
resources:
  memory: 32MiB        # memory reservation and limit
  cpu: 100m            # CPU reservation
  cpu_limit: 0.5       # CPU limit
  pids: 20
rlimits: {nofile: 256, core: 0}
nice: 10
restart: {attempts: 0, on_exhausted: fail}
reschedule: {attempts: 0}
max_run: 1m
