# A job with embedded configuration: an inline file that uses a variable, a local file and an environment file.
#
#   minijob run --var greeting=Hi examples/files.yml
#   minijob logs files
name: files
type: batch
variables:
  greeting: {default: Hello}
command: /bin/sh
args: [-c, 'cat local/greeting.txt local/app.conf; echo "level $LEVEL, colour $COLOUR"']
files:
  - to: local/greeting.txt
    content: |
      ${var.greeting}, this is a file of its own.
  - {to: local/app.conf, from: files/app.conf, mode: 0600}
env_files: [files/app.env]
env:
  COLOUR: green
