# Redis on three nodes, with automatic failover: minijob run redis.yml
# Clients connect to redis:6379 with the secret redis-password, and need no support for Sentinel.
#
# Replication is asynchronous: a failover can lose the last seconds of acknowledged writes. There are no backups.
# The members need the same password, so stop the job before you change it.
name: redis
count: 3 # member.sh lists the three members.
distinct: node
volumes: {data: {docker: redis_data}}
restart: {attempts: -1}
# Connection pools never disconnect by themselves.
drain_timeout: 0s

primary: {script: [sh, /member.sh, is-primary]}
services:
  # A member that does not replicate raises an alert. The failures outlast an election.
  - checks: [{script: [sh, /member.sh, is-healthy], interval: 5s, timeout: 5s, failures: 6}]

tasks:
  server:
    image: &image redis:7.2-alpine
    # Add options of redis-server here, such as `--maxmemory, 200mb`.
    args: [sh, /member.sh, server]
    before_stop: [sh, /member.sh, hand-over]
    stop_timeout: 30s
    resources: {cpu: 200m, memory: 256MiB, memory_limit: none}
    user: redis
    secrets: &secrets [{name: redis-password, env: REDISCLI_AUTH}]
    files: &files [{from: member.sh, to: /member.sh}]
    mounts: &mounts [{volume: data, to: /data}]

  # A sidecar stops last, so it is available for the handover.
  sentinel:
    lifecycle: {hook: prestart, sidecar: true}
    image: *image
    args: [sh, /member.sh, sentinel]
    resources: {cpu: 50m, memory: 32MiB, memory_limit: none}
    user: redis
    secrets: *secrets
    files: *files
    mounts: *mounts
