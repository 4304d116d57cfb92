# Restores the last backup of files.yml. It runs only after `minijob volume restore wiki NODE`.
name: wiki-restore
type: batch
volumes: {data: {of: wiki, restore: true}}
mounts: [{volume: data, to: /data}]
image: restic/restic:0.18.0
entrypoint: [/bin/sh, -ec]
args:
  - |
    # Delete nothing unless the backup can be read.
    restic ls latest >/dev/null
    find /data -mindepth 1 -maxdepth 1 -exec rm -r {} +
    restic restore latest --target / --verify
env: {RESTIC_REPOSITORY: "s3:https://s3.example.com/backups/wiki"}
resources: {memory: 512MiB}
secrets:
  - {name: restic-password, env: RESTIC_PASSWORD}
  - {name: s3-key-id, env: AWS_ACCESS_KEY_ID}
  - {name: s3-key, env: AWS_SECRET_ACCESS_KEY}
