# A web server on a dynamic port. It serves a listing of its task directory.
#
#   minijob run examples/web.yml
#   minijob status web --json      # shows the assigned port
#
# Requires python3 on the nodes.
name: web
command: python3
args: [-u, -m, http.server, "${port.http}"]
ports:
  http: {}
stop_signal: SIGINT
