# A web service and its database on different nodes. The database is pinned to one node and a static port, so
# the web service can use a fixed address for it.
#
#   minijob run --var db_node=vm7 --var db_address=10.0.0.7 examples/two-machines.yml
name: shop
variables:
  db_node: {default: vm7}             # a node name from `minijob node list`
  db_address: {default: 10.0.0.7}     # the address of the database node
  password: {default: change-me}
groups:
  db:
    node: ${var.db_node}              # the node that stores the data
    ports: {postgres: {static: 5432, to: 5432}}
    volumes: {data: {docker: shop_db}}
    tasks:
      db:
        image: postgres:16
        env: {POSTGRES_DB: shop, POSTGRES_PASSWORD: "${var.password}"}
        mounts: [{volume: data, to: /var/lib/postgresql/data}]
        docker:
          healthcheck: {test: pg_isready -U postgres, interval: 5s}
  web:
    count: 3
    constraints: ['node.name != "${var.db_node}"']
    depends_on: {group: db, condition: healthy}
    ports: {http: {static: 8080, to: 80}}
    tasks:
      web:
        image: registry.local:5000/shop:1.4
        env: {DATABASE_URL: "postgres://postgres:${var.password}@db/shop"}
        docker:
          extra_hosts: ["db:${var.db_address}"]   # maps the host name `db` to the database node
