# Saves the volume of the job `wiki` every night, on whichever node it is. See docs/guides/volumes.md.
name: wiki-backup
schedule: {cron: "10 3 * * *"}
max_run: 2h
volumes: {data: {of: wiki}}
mounts: [{volume: data, to: /data}]
image: restic/restic:0.18.0
entrypoint: [/bin/sh, -ec]
args:
  - |
    restic cat config >/dev/null || restic init
    restic unlock
    # Each container has another host name, and restic applies the retention to each host separately.
    restic backup --host wiki /data
    # `--keep-daily` would let a second backup, even of empty data, remove the first one of its day.
    restic forget --keep-within 14d --keep-weekly 5 --keep-monthly 12 --prune
env: {RESTIC_REPOSITORY: "s3:https://s3.example.com/backups/wiki"}
resources: {memory: 512MiB}
secrets:
  - {name: restic-password, env: RESTIC_PASSWORD}
  - {name: s3-key-id, env: AWS_ACCESS_KEY_ID}
  - {name: s3-key, env: AWS_SECRET_ACCESS_KEY}
