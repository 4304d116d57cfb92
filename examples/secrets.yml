# A service that receives one secret as a variable and another as a file.
#
#   printf %s hunter2-example | minijob secret set db-password
#   head -c 32 /dev/urandom | minijob secret set session-key
#   minijob run examples/secrets.yml
#   minijob logs vault                  # the password is masked
#   minijob secret set db-password      # type a new value, which is then deployed
name: vault
count: 2
command: /bin/sh
args:
  - -c
  - |
    echo "the password is $DB_PASSWORD, and the key has $(wc -c < session.key) bytes"
    exec sleep infinity
secrets:
  - {name: db-password, env: DB_PASSWORD}
  - {name: session-key, file: session.key}
