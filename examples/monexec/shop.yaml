# A monexec configuration that minijob runs without changes. See docs/guides/monexec.md.
#
#   minijob supervise examples/monexec/shop.yaml
#   minijob convert monexec examples/monexec/shop.yaml      # prints the equivalent job file
services:
  - label: clock
    command: /bin/sh
    args: [-c, 'while :; do date; sleep "$EVERY"; done']
    environment: {EVERY: "1"}
    envFiles: [shop.env]
  - label: brief
    command: /bin/sh
    args: [-c, 'echo starting; exit 1']
    restart: 5
    restart_delay: 1s
critical:
  - clock
consul:
  permanent: [clock]
