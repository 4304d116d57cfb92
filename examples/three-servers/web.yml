# A web service with three replicas, one per failure domain. If one domain fails, two replicas keep running.
# Spreading across failure domains is the default, so the `spread` line only makes it explicit.
# To forbid two replicas in the same domain, use `distinct: failure_domain`.
name: web
count: 3
spread: failure_domain
command: /usr/bin/python3
args: [-m, http.server, "${port.http}"]
ports: {http: {}}
resources: {cpu: 100m, memory: 64MiB}
