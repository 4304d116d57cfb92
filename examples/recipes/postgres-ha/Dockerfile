# The official image, with Patroni and etcd for the failover and pgBackRest for the backups.
FROM postgres:17-trixie
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates pgbackrest patroni python3-etcd etcd-server etcd-client \
 && rm -rf /var/lib/apt/lists/*
USER postgres
ENTRYPOINT []
