# Two web servers under a domain name.
#
#   minijob dev examples/routes.yml
#   curl http://shop.localhost:4680
#
# On a cluster, use a name of your own, and run `minijob ingress enable NODE --email ADDRESS` once.
# Requires python3 on the nodes.
name: shop
count: 2
command: sh
args:
  - -c
  - echo "hello from copy $MINIJOB_ALLOC_INDEX" > index.html; exec python3 -m http.server -b 127.0.0.1 ${port.http}
ports: {http: {address: 127.0.0.1}}
routes: [shop.example.com]
