# `minijob supervise` as the entry point of a container that registers in Consul. See docs/guides/standalone.md.
#
#   cp "$(command -v minijob)" .
#   docker build -t shop .
#   docker run --network shop -e CONSUL_HTTP_ADDR=consul:8500 shop
FROM debian:12-slim
RUN apt-get update && apt-get install -y --no-install-recommends busybox ca-certificates && rm -rf /var/lib/apt/lists/*
COPY minijob /usr/local/bin/
COPY shop.yml /etc/minijob/
USER nobody
ENTRYPOINT ["minijob", "supervise", "--consul", "/etc/minijob/shop.yml"]
