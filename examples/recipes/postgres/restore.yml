# Restores the database to a point in time, or with `--backup latest` to the end of the archive:
#   minijob volume restore db --from restore.yml --backup 2030-01-31T14:05:00Z
jobs:
  - name: db-list-backups
    parameters: {}
    image: &image localhost/postgres:17
    args: [python3, /recipe/database.py, list-backups]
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

  # Refuses a time that no backup covers, while the database still runs.
  - name: db-check-restore
    parameters: [backup]
    image: *image
    args: [python3, /recipe/database.py, check-restore]
    env: *env
    secrets: *secrets
    files: *files

  - name: db-restore
    parameters: [backup]
    image: *image
    args: [python3, /recipe/database.py, restore]
    env: *env
    secrets: *secrets
    files: *files
    volumes: {data: {of: db, restore: true}}
    mounts: [{volume: data, to: /var/lib/postgresql/data}]
