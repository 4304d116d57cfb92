# A periodic job. See docs/guides/scheduled-jobs.md.
#
#   minijob run examples/scheduled.yml
#   minijob trigger disk-report --wait
#   minijob runs disk-report
name: disk-report
schedule:
  cron: "30 2 * * *"
  timezone: Europe/Berlin
max_run: 10m
command: /bin/sh
args:
  - -c
  - |
    echo "report for $MINIJOB_SCHEDULED_AT"
    df -h /
