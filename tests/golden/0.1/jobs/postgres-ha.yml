jobs:
  - name: db-check-bucket
    type: batch
    rerun: true
    image: &image localhost/postgres-ha:17
    args: [python3, /recipe/member.py, check-configuration]
    restart: {attempts: 0}
    reschedule: {attempts: 0}
    env: &env
      PGDATA: /var/lib/postgresql/data/pg
      PGBACKREST_PG1_PATH: /var/lib/postgresql/data/pg
      PGBACKREST_STANZA: ${job.namespace}
      PATRONICTL_CONFIG_FILE: /dev/shm/patroni.yml
    secrets: &secrets
      - {name: db-password, env: PGPASSWORD}
      - {name: db-replication, env: REPLICATION_PASSWORD}
      - {name: db-api, env: API_PASSWORD}
      - {name: db-etcd-key, env: DCS_KEY}
      - {name: db-backup-key, env: PGBACKREST_REPO1_CIPHER_PASS}
      - {name: s3-key-id, env: PGBACKREST_REPO1_S3_KEY}
      - {name: s3-key, env: PGBACKREST_REPO1_S3_KEY_SECRET}

  - name: db-etcd
    count: 3
    distinct: node
    image: *image
    args: [python3, /recipe/dcs.py]
    secrets: [{name: db-etcd-key, env: DCS_KEY}]
    volumes: ["etcd:/var/lib/postgresql/data"]
    resources: {cpu: 200m, memory: 128MiB, memory_limit: none}
    restart: {attempts: -1}
    stop_signal: SIGTERM
    shutdown_delay: 10s
    services:
      - checks:
          - script: [etcdctl, endpoint, health, "--endpoints=https://127.0.0.1:2379",
                     --cacert=/dev/shm/etcd.crt, --cert=/dev/shm/etcd.crt, --key=/dev/shm/etcd.key]
            timeout: 8s

  - name: db
    count: 3
    distinct: node
    depends_on: {job: db-check-bucket, condition: completed}
    image: *image
    args: [python3, /recipe/member.py, serve]
    env: *env
    secrets: *secrets
    volumes: ["postgres:/var/lib/postgresql/data"]
    resources: {cpu: 500m, memory: 512MiB, memory_limit: none}
    docker: {shm_size: 256MiB}
    restart: {attempts: -1}
    stop_signal: SIGTERM
    stop_timeout: 2m
    drain_timeout: 0s
    ports:
      sql: {to: 5432, address: 127.0.0.1}
      api: {to: 8008, address: 127.0.0.1}
    primary: {http: /primary, port: api}
    services:
      - port: api
        checks: [{http: "/read-only-quorum?lag=64MB", interval: 2s, failures: 25}]

  - name: db-monitor
    depends_on: {job: db, condition: started}
    image: *image
    args: [sleep, infinity]
    env: *env
    secrets: *secrets
    docker: {ephemeral: true}
    update: {auto_revert: false}
    services: [{checks: [{script: [python3, /recipe/database.py, monitor], interval: 30s, timeout: 25s}]}]

  - name: db-rehearse
    parameters: {}
    image: *image
    args: [python3, /recipe/database.py, rehearse]
    env: *env
    secrets: *secrets
