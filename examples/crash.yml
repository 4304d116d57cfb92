# A service that always crashes after three seconds, to demonstrate restarts and rescheduling.
#
#   minijob run --detach examples/crash.yml
#   minijob status crash
#
# The agent restarts the task twice, with delays of 1 and 2 seconds. After the third crash, the servers
# reschedule the allocation, on another node if one is available.
name: crash
command: /bin/sh
args: [-c, 'echo "I have three seconds to live"; sleep 3; echo "giving up" >&2; exit 7']
restart: {attempts: 2, interval: 5m, delay: 1s}
reschedule: {attempts: 3, delay: 5s}
