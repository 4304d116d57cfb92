# Restores a backup of files.yml: minijob volume restore wiki --from files-restore.yml
# The first job lists the backups, and the second one fills the empty volume. Set your bucket in both.
name: wiki-list-backups
type: batch
image: restic/restic:0.18.0
entrypoint: [restic, snapshots, --no-lock]
env: {RESTIC_REPOSITORY: "s3:https://s3.example.com/backups/wiki"}
secrets:
  - {name: restic-password, env: RESTIC_PASSWORD}
  - {name: s3-key-id, env: AWS_ACCESS_KEY_ID}
  - {name: s3-key, env: AWS_SECRET_ACCESS_KEY}
---
name: wiki-restore
parameters: {backup: {}}
volumes: {data: {of: wiki, restore: true}}
mounts: [{volume: data, to: /data}]
image: restic/restic:0.18.0
entrypoint: [/bin/sh, -ec]
args:
  - |
    restic restore "$MINIJOB_PARAM_BACKUP" --target / --verify
env: {RESTIC_REPOSITORY: "s3:https://s3.example.com/backups/wiki"}
resources: {memory: 512MiB}
secrets:
  - {name: restic-password, env: RESTIC_PASSWORD}
  - {name: s3-key-id, env: AWS_ACCESS_KEY_ID}
  - {name: s3-key, env: AWS_SECRET_ACCESS_KEY}
