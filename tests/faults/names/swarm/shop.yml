# Every service has `endpoint_mode: dnsrr`, because a virtual address of Swarm needs IPVS in the kernel.
version: "3.9"
x-server: &server
  image: names/probe:1
  command: probe serve 80
  stop_grace_period: 1s
x-on-worker: &on-worker
  endpoint_mode: dnsrr
  placement: {constraints: [node.labels.zone == b]}

services:
  web:
    <<: *server
    hostname: "web{{.Task.Slot}}"
    environment: {VERSION: "web.{{.Task.Slot}}"}
    networks: [default, proxy]
    deploy: {endpoint_mode: dnsrr, replicas: 2}
  node_agent:
    <<: *server
    hostname: "on-{{.Node.Hostname}}"
    environment: {VERSION: agent}
    deploy: {endpoint_mode: dnsrr, mode: global}
  db:
    <<: *server
    environment: {VERSION: db}
    networks: {back: {aliases: [postgres]}}
    volumes: ["data:/data"]
    ports: [{target: 80, published: 5432, mode: host}]
    deploy: *on-worker
  client:
    <<: *server
    command: 'sh -c "sleep 9999; true" a && "b\c" ''d\e'' (f) g#h #i'
    env_file: app.env
    environment:
      T_SERVICE: "{{ .Service.Name }} on {{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}"
      T_STACK: '{{index .Service.Labels "com.docker.stack.namespace"}}'
      T_DOTENV: ${FROM_DOTENV:-unread}
    networks: [default, back]
    configs: [{source: own, mode: 288, gid: "50"}, {source: site, target: /etc/site.conf}]
    secrets: [{source: key, mode: 0400, uid: "1000"}, {source: token, mode: 256, uid: "70", gid: "71"}]
    container_name: ignored
    depends_on: [once]
    privileged: true
    shm_size: 1g
    tmpfs: [/scratch]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.role == manager]}}
  again:
    <<: *server
    command: sh -c "echo >>/data/again; test $$(wc -l </data/again) -lt 2 || sleep 9999"
    restart: "no"
    volumes: ["data:/data"]
    deploy: *on-worker
  once:
    <<: *server
    command: sh -c "echo >>/data/once"
    restart: on-failure
    volumes: ["data:/data"]
    deploy: *on-worker

networks:
  back: {driver: overlay}
  proxy: {external: true}
volumes:
  data:
configs:
  own: {file: app.env}
  site: {external: true}
secrets:
  key: {file: app.env}
  token: {external: true}
