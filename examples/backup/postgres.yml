# Dumps the database `shop` of the job `db` every night, over its service name. See docs/guides/volumes.md.
name: db-backup
schedule: {cron: "30 3 * * *"}
max_run: 2h
tasks:
  # The upload starts only after a complete dump.
  dump:
    lifecycle: {hook: prestart}
    image: postgres:17
    user: postgres
    entrypoint: [/bin/sh, -ec]
    args: ['pg_dump --host db --username postgres --create --file "$MINIJOB_ALLOC_DIR/shop.sql" shop']
    secrets: [{name: db-password, env: PGPASSWORD}]
  upload:
    image: restic/restic:0.18.0
    entrypoint: [/bin/sh, -ec]
    args:
      - |
        restic cat config >/dev/null || restic init
        restic unlock
        restic backup --host db --stdin --stdin-filename shop.sql <"$MINIJOB_ALLOC_DIR/shop.sql"
        # `--keep-daily` would let a second backup, even of empty data, remove the first one of its day.
        restic forget --keep-within 14d --keep-weekly 5 --keep-monthly 12 --prune
    env: {RESTIC_REPOSITORY: "s3:https://s3.example.com/backups/db"}
    resources: {memory: 512MiB}
    secrets:
      - {name: restic-password, env: RESTIC_PASSWORD}
      - {name: s3-key-id, env: AWS_ACCESS_KEY_ID}
      - {name: s3-key, env: AWS_SECRET_ACCESS_KEY}
