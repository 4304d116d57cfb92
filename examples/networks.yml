# Two containers that run on one node and reach each other by name. Requires Docker 20.10 or newer on the node.
name: networks
colocate: true
networks:
  back: {name: networks_back, internal: true}
groups:
  web:
    tasks:
      web:
        image: busybox:1.36
        args: [sh, -c, "echo hello > /tmp/index.html; exec httpd -f -h /tmp"]
        docker: {networks: [back]}
  client:
    # The client starts after the web server, and stops before it.
    depends_on: [web]
    tasks:
      client:
        image: busybox:1.36
        args: [sh, -c, "while true; do wget -q -O - http://web/; sleep 10; done"]
        docker: {networks: [back]}
