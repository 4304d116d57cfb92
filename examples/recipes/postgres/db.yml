# One PostgreSQL server with continuous backups: minijob run db.yml
# Clients connect to db:5432 as `postgres`, with the secret db-password.
jobs:
  # A deployment of the database waits for this job, so a wrong bucket or secret stops nothing.
  - name: db-check-bucket
    type: batch
    rerun: true
    # Build the Dockerfile on every node, or push it to your registry and name it here and in restore.yml.
    image: &image localhost/postgres:17
    args: [python3, /recipe/database.py, check-settings]
    restart: {attempts: 0}
    reschedule: {attempts: 0}
    env: &env
      PGDATA: /var/lib/postgresql/data/pg
      PGBACKREST_PG1_PATH: /var/lib/postgresql/data/pg
      PGBACKREST_STANZA: ${job.namespace}
    secrets: &secrets
      - {name: db-password, env: PGPASSWORD}
      - {name: db-backup-key, env: PGBACKREST_REPO1_CIPHER_PASS}
      - {name: s3-key-id, env: PGBACKREST_REPO1_S3_KEY}
      - {name: s3-key, env: PGBACKREST_REPO1_S3_KEY_SECRET}
    files: &files
      - {from: pgbackrest.conf, to: /etc/pgbackrest/pgbackrest.conf}
      - {from: database.py, to: /recipe/database.py}

  - name: db
    depends_on: {job: db-check-bucket, condition: completed}
    image: *image
    args:
      - python3
      - /recipe/database.py
      - serve
      - --listen_addresses=*
      - --shared_buffers=128MB
      - --archive_mode=on
      - --archive_command=pgbackrest archive-push %p
      # The loss of the host costs the transactions of about this period.
      - --archive_timeout=60s
    env: *env
    secrets: *secrets
    files: *files
    volumes: ["postgres:/var/lib/postgresql/data"]
    # Raise the memory together with shared_buffers.
    resources: {cpu: 500m, memory: 512MiB, memory_limit: none}
    docker: {shm_size: 256MiB}
    restart: {attempts: -1}
    stop_signal: SIGINT
    stop_timeout: 2m
    # Connection pools never disconnect by themselves.
    drain_timeout: 0s
    services: [{checks: [{script: [pg_isready, --host=127.0.0.1], timeout: 5s}]}]

  # This job is unhealthy, and raises an alert, while WAL archiving fails or a base backup is overdue.
  - name: db-monitor
    depends_on: {job: db, condition: started}
    image: *image
    args: [sleep, infinity]
    env: *env
    secrets: *secrets
    files: *files
    docker: {ephemeral: true}
    # The first backup in a new bucket can outlast the deployment. A rollback would watch the old bucket.
    update: {auto_revert: false}
    services: [{checks: [{script: [python3, /recipe/database.py, monitor], interval: 30s, timeout: 25s}]}]

  # Restores a temporary copy, checks it and counts its rows: minijob trigger db-rehearse --wait
  - name: db-rehearse
    parameters: {}
    image: *image
    args: [python3, /recipe/database.py, rehearse]
    env: *env
    secrets: *secrets
    files: *files
