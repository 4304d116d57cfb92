# Two programs in one container. `web` is registered in Consul. See the Dockerfile in this directory.
name: shop
groups:
  web:
    ports: {http: {static: 8080}}
    services: [{name: shop, port: http, checks: [{http: /, interval: 1s}]}]
    tasks:
      web:
        command: /bin/sh
        args: [-c, "hostname > index.html; exec busybox httpd -f -p $MINIJOB_PORT_HTTP"]
        critical: true
  worker:
    depends_on: {group: web, condition: healthy}
    tasks:
      worker:
        command: /bin/sh
        args: [-c, "while :; do echo working; sleep 60; done"]
