version: "3.9"
services:
  proxy:
    image: names/probe:1
    command: probe serve 80
    stop_grace_period: 1s
    environment: {VERSION: proxy}
    networks: [proxy]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.role == worker]}}
networks:
  proxy: {external: true}
