# Prometheus rules for scheduled jobs. minijob sends its own alerts for failed, missed and skipped runs.
# This rule also fires if a run never ends, if the job was stopped, or if the cluster is down.
groups:
  - name: minijob
    rules:
      - alert: BackupTooOld
        expr: |
          time() - max(minijob_server_job_last_success_timestamp_seconds{name="backup"}) > 26 * 3600
          or absent(minijob_server_job_last_success_timestamp_seconds{name="backup"})
        for: 10m
        annotations:
          summary: The job backup has not succeeded for 26 hours. Run `minijob runs backup`.
