name: full
namespace: default
type: service
priority: 60
colocate: false
variables:
  level: {default: info}
  replicas: {default: 1, required: false}
meta:
  owner: team-a
  purpose: shows every key
alerts:
  channels: [oncall]
  on: [crash_loop, retries_exhausted, unplaceable]
  mute: false
groups:
  api:
    count: ${var.replicas}
    ports:
      http: {to: 80}
      admin: {static: 8099}
    routes:
      - api.example.com
      - {host: example.com, path: /api, port: http, strip_prefix: true, allow_ips: [10.0.0.0/8], tls: auto, timeout: 2m}
      - {host: old.example.com, redirect: "https://api.example.com"}
      - host: app.example.com
        port: http
        sticky: true
        compress: true
        buffer: true
        max_body: 20MiB
        request_headers: {X-Debug: ""}
        response_headers: {Strict-Transport-Security: max-age=31536000}
        redirect: [{from: /old/(.*), to: /new/$1, permanent: true}]
        forward_auth: {url: "http://auth:9091/verify", headers: [Remote-User]}
      - {host: app.example.com, path: /health, exact: true, port: http, backend_tls: false}
      - {tcp: 8000, port: http}
    allow_from: []
    private: false
    drain_timeout: 10s
    volumes:
      scratch: {path: /tmp, read_only: false, shared: true, multi_writer: true, create: false}
    constraints:
      - node.os == "linux" && version(attr.kernel) >= version("3.10")
    affinities:
      - {if: 'meta.disks.contains("ssd")', weight: 20}
    spread:
      - {over: meta.rack, weight: 50, targets: {r1: 50%}}
    distinct: node
    restart:
      attempts: 3
      interval: 5m
      delay: 1s
      backoff: exponential
      max_delay: 30s
      jitter: 10%
      on_exhausted: move
      on: any
    reschedule:
      attempts: -1
      delay: 5s
      backoff: exponential
      max_delay: 10m
    update:
      order: stop_first
      max_parallel: 1
      min_healthy_time: 10s
      healthy_deadline: 5m
      progress_deadline: 10m
      auto_revert: true
      canary: 0
      auto_promote: false
      on_crash: restart
      crash_deadline: 1m
    migrate:
      max_parallel: 1
      min_healthy_time: 5s
      healthy_deadline: 5m
    disconnect: {stop_after: 10s, replace: true, on_return: keep_replacement}
    singleton: false
    tasks:
      server:
        command: /bin/sh
        args:
          - -c
          - 'cat local/app.conf; echo "$OWNER listens on $LISTEN, try $TRY"; exec sleep 3600'
        env:
          LISTEN: ${addr.http}
          OWNER: ${meta.owner}
          TRY: 1
        sensitive_env: [OWNER]
        secrets: []
        artifacts: []
        env_files:
          - {path: /etc/default/minijob-example, on_node: true, optional: true}
        files:
          - to: local/app.conf
            mode: 0640
            content: |
              level ${var.level}
        templates:
          - to: local/node.conf
            mode: 0600
            on_change: {signal: SIGHUP}
            debounce: 2s
            splay: 1s
            content: |
              node {{ node.name }}, port {{ port.http }}
        workdir: /tmp
        resources:
          cpu: 100m
          cpu_limit: 1
          memory: 16MiB
          memory_limit: 64MiB
          pids: 100
        mounts:
          - {volume: scratch, to: /mnt, read_only: true}
        critical: true
        stop_signal: SIGTERM
        stop_timeout: 10s
        before_stop: [/bin/sync]
        logs:
          max_files: 5
          max_file_size: 1MiB
          retain: 24h
          file: /tmp/minijob-example.log
          to: journald
        rlimits:
          nofile: 4096
          core: {soft: 0, hard: unlimited}
        nice: 5
        oom_score_adj: 100
        capabilities: [net_bind_service]
        new_privileges: false
        isolate: {pid: true, ipc: true, mount: true, network: host}
      shipper:
        command: /bin/sh
        args: [-c, 'while true; do date; sleep 10; done']
        lifecycle: {hook: prestart, sidecar: true}
  worker:
    count: 1
    depends_on:
      - group: api
        condition: healthy
    restart:
      attempts: -1
      delay: 2s
      backoff: constant
    tasks:
      worker:
        command: /bin/sh
        args: [-c, 'while true; do date; sleep 10; done']
      helper:
        command: sleep
        args: [infinity]
        after:
          - {task: worker, condition: started}
---
name: full-batch
type: batch
depends_on:
  - job: full
command: sleep
args: ["1"]
max_run: 10m
rerun: false
---
name: full-container
ports:
  web: {static: 8098, to: 80, protocol: tcp, address: 127.0.0.1}
volumes:
  pages: {docker: full-pages, external: false, driver: local, options: {}, labels: {owner: team-a}}
networks:
  front:
    name: full_front
    external: false
    cluster: false
    internal: false
    ipv6: false
    driver: bridge
    options: {com.docker.network.driver.mtu: 1400}
    labels: {owner: team-a}
    subnets:
      - {subnet: 172.29.0.0/24, gateway: 172.29.0.1, ip_range: 172.29.0.128/25, aux_addresses: {nas: 172.29.0.2}}
image: nginx:1.25
services:
  - port: web
    name: pages
    task: full-container
    tags: [v1, traefik.enable=true]
    meta: {team: a}
    address: private
    register_in: [consul]
    on_down: critical
    checks:
      - http: /
        method: GET
        headers: {host: pages.local}
        body: ""
        tls: false
        interval: 10s
        timeout: 2s
        success: 1
        failures: 3
        initial: critical
      - {tcp: true, interval: 30s}
      - {grpc: "", interval: 30s}   # checks the whole server; name a service to check only that one
      - {script: [nginx, -t], interval: 1m, timeout: 10s}
      - {docker: true}
      - {ttl: 1m}                   # the task must touch the file `alive` in its directory every minute
    check_restart: {limit: 6, grace: 30s}
shutdown_delay: 0s
entrypoint: [/docker-entrypoint.sh]
args: [nginx, -g, daemon off;]
mounts:
  - {volume: pages, to: /srv/pages, options: [nocopy]}
docker:
  network: bridge
  networks:
    front: {aliases: [www], ipv4_address: 172.29.0.10}
  name: full-pages
  anonymous_volumes: [/var/cache/nginx]
  ephemeral: true
  recreate: true
  ports: [web]
  aliases: [pages.local]
  hostname: pages
  extra_hosts: ["node:host-gateway"]
  dns: [9.9.9.9]
  dns_search: [example.org]
  dns_options: ["ndots:1"]
  pull: missing
  healthcheck: {test: [CMD, nginx, -t], interval: 10s, timeout: 5s, start_period: 5s, retries: 3}
  logging: {driver: json-file, options: {max-size: 1m}}
  init: true
  read_only: false
  tmpfs: ["/tmp:size=16m"]
  shm_size: 16MiB
  tty: false
  stdin_open: false
  privileged: false
  cap_add: []
  cap_drop: [mknod]
  security_opt: ["no-new-privileges:true"]
  devices: []
  group_add: []
  ulimits: {nofile: 4096}
  sysctls: {net.core.somaxconn: 1024}
  labels: {owner: team-a}
  pid: none
  ipc: private
  expose: [8080]
  domainname: example.org
  uts: none
  userns_mode: none
  device_cgroup_rules: []
  gpu_capabilities: []
  cpu_shares: 25
---
name: full-report
command: /bin/echo
args: ["${env.MINIJOB_PARAM_FORMAT} report for ${env.MINIJOB_SCHEDULED_AT}"]
schedule:
  cron: ["30 2 * * mon-fri", "@monthly"]
  timezone: Europe/Berlin
  overlap: allow
  if_missed: skip
parameters:
  format: {default: csv}
max_concurrent_runs: 2
