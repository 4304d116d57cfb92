# Loads a dump of postgres.yml into a new data directory: minijob volume restore db --from postgres-restore.yml
# The first job lists the backups, and the second one fills the empty volume. Set your bucket in both.
name: db-list-backups
type: batch
image: restic/restic:0.18.0
entrypoint: [restic, snapshots, --no-lock]
env: {RESTIC_REPOSITORY: "s3:https://s3.example.com/backups/db"}
secrets:
  - {name: restic-password, env: RESTIC_PASSWORD}
  - {name: s3-key-id, env: AWS_ACCESS_KEY_ID}
  - {name: s3-key, env: AWS_SECRET_ACCESS_KEY}
---
name: db-restore
parameters: {backup: {}}
volumes: {data: {of: db, restore: true}}
tasks:
  download:
    lifecycle: {hook: prestart}
    image: restic/restic:0.18.0
    entrypoint: [/bin/sh, -ec]
    args:
      - |
        restic dump "$MINIJOB_PARAM_BACKUP" shop.sql >"$MINIJOB_ALLOC_DIR/shop.sql"
    env: {RESTIC_REPOSITORY: "s3:https://s3.example.com/backups/db"}
    resources: {memory: 512MiB}
    secrets:
      - {name: restic-password, env: RESTIC_PASSWORD}
      - {name: s3-key-id, env: AWS_ACCESS_KEY_ID}
      - {name: s3-key, env: AWS_SECRET_ACCESS_KEY}
  # This server has no TCP port, so no client sees the half-loaded database. Create any further roles before `psql`.
  load:
    image: postgres:17
    user: postgres
    entrypoint: [/bin/sh, -ec]
    args:
      - |
        echo "$PGPASSWORD" >/tmp/password
        initdb --username postgres --pwfile /tmp/password
        echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
        pg_ctl start --options "-c listen_addresses= -k /tmp"
        psql --host /tmp --set ON_ERROR_STOP=1 --quiet --file "$MINIJOB_ALLOC_DIR/shop.sql"
        pg_ctl stop
    mounts: [{volume: data, to: /var/lib/postgresql/data}]
    resources: {memory: 512MiB}
    secrets: [{name: db-password, env: PGPASSWORD}]
