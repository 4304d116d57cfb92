# A Docker Swarm stack. See docs/guides/docker-swarm.md.
#
#   DOMAIN=shop.example.com minijob run --stack shop examples/swarm/stack.yaml
services:
  web:
    image: traefik/whoami:v1.10
    hostname: "web{{.Task.Slot}}"
    environment:
      WHOAMI_NAME: "{{.Service.Name}} on {{.Node.Hostname}}"
    networks: [default, proxy]
    deploy:
      replicas: 3
      update_config: {order: start-first, failure_action: rollback}
      labels:
        - traefik.http.routers.shop.rule=Host(`${DOMAIN:-shop.localhost}`)
        - traefik.http.services.shop.loadbalancer.server.port=80

  # Each node calls the replicas in turn. `minijob logs shop/probe` shows which one answers.
  probe:
    image: busybox:1.36
    command: sh -c "while sleep 5; do wget -qO- http://web | head -2; done"
    init: true
    deploy:
      mode: global

networks:
  proxy:
    external: true
