# Orders a wildcard certificate with the DNS-01 challenge, and stores it in the secrets site-cert and site-key.
# A route uses it with `tls: {certificate: site-cert, key: site-key}`.
#
# The nodes need lego 4: sudo apt install lego
name: wildcard-tls
# Each run orders a new certificate, so the job keeps no data. Let's Encrypt allows five equal ones per week.
schedule: {cron: "17 4 * * 2"}
restart: {attempts: 0}
reschedule: {attempts: 0}
max_run: 30m

env:
  DOMAIN: example.com
  EMAIL: ops@example.com
  # Each provider reads its own variables: https://go-acme.github.io/lego/dns/
  LEGO_OPTIONS: --dns cloudflare
secrets:
  - {name: dns-token, env: CF_DNS_API_TOKEN}
  - {name: minijob-token, env: MINIJOB_TOKEN}

command: /bin/sh
args:
  - -ec
  - |
    # A wrong token must not cost an order.
    minijob secret list >/dev/null

    trap 'rm -rf lego' EXIT
    lego --accept-tos --email "$EMAIL" --path lego $LEGO_OPTIONS --domains "*.$DOMAIN" --domains "$DOMAIN" run

    files=lego/certificates/_.$DOMAIN
    minijob secret set site-cert=@"$files.crt" site-key=@"$files.key"
