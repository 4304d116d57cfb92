# Two web servers with an HTTP health check. A server is restarted after its check has failed for 30 seconds.
#
#   minijob run examples/checks.yml
#   minijob exec checks.0 -- rm health      # makes the health check fail with status 404
#   minijob status checks
#
# Requires python3 on the nodes.
name: checks
count: 2
command: /bin/sh
args: [-c, "echo fine > health; exec python3 -m http.server $MINIJOB_PORT_HTTP"]
ports: {http: {}}
services:
  - port: http
    checks: [{http: /health, interval: 2s, timeout: 500ms}]
    check_restart: {limit: 15}
