# A batch job, which is complete when its task exits with code 0.
#
#   minijob run examples/batch.yml
name: count-files
type: batch
command: /bin/sh
args:
  - -c
  - |
    echo "looking"
    sleep 2
    echo "there are $(ls /usr/bin | wc -l) programs in /usr/bin"
