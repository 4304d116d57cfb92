# Notifications for a supervisor without servers. See docs/reference/alert-file.md for all keys.
#
#   TELEGRAM_TOKEN=... minijob supervise --alerts examples/supervise/alerts.yml examples/supervise/shop.yml
channels:
  oncall:
    telegram: {token_env: TELEGRAM_TOKEN, chats: [123456789]}
rules:
  # Report crashes, failing health checks and their recovery.
  - {channels: [oncall]}
  # Also report each start and stop of a task, as monexec does.
  - {on: [started, stopped], channels: [oncall]}
# A supervisor that is killed cannot report that. An external monitor notices when these requests stop.
heartbeat: {url: "https://hc.example.com/ping/abc", every: 1m}
