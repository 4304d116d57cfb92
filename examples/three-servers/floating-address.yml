# A floating IP address that is assigned to at most one node at a time. The address moves to another node if
# its node is lost, drained or disconnected.
#
#     minijob run --var address=10.0.0.100/24 --var interface=eth0 floating-address.yml
#
# `singleton` provides fencing: if the node cannot reach the servers, the task is stopped before a replacement
# starts, even if the agent is dead or frozen. If the task is killed, the address expires (see hold-address).
name: floating-address
variables:
  address: {default: 10.0.0.100/24}
  interface: {default: eth0}
  # The seconds until the address expires after the task is killed. A replacement waits at least this long.
  lifetime: {default: 6}
singleton: true
command: /bin/sh
args: [local/hold-address, "${var.address}", "${var.interface}", "${var.lifetime}"]
files:
  - {to: local/hold-address, from: hold-address, mode: 0755}
# These capabilities let the script change addresses and send ARP packets without running as root. They need
# `allow_root` in the agent.yml of each node.
capabilities: [net_admin, net_raw]
# Restart on the same node indefinitely. The script waits for the old address to expire on every start.
restart: {attempts: -1, delay: 1s, max_delay: 5s}
# On SIGTERM, the script removes the address before it exits.
stop_timeout: 5s
resources: {cpu: 10m, memory: 16MiB}
