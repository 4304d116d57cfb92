# A job that runs on request, with parameters. See docs/guides/scheduled-jobs.md.
#
#   minijob run examples/dispatch.yml
#   minijob trigger greet name=Ada --wait
#   minijob logs greet
name: greet
parameters:
  name:
  greeting: {default: Hello}
max_concurrent_runs: 2
command: /bin/sh
args: [-c, 'echo "$MINIJOB_PARAM_GREETING, $MINIJOB_PARAM_NAME"']
