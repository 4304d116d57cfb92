# A Docker Compose project that minijob runs without changes. See docs/guides/docker-compose.md.
#
#   minijob run examples/compose/docker-compose.yaml
#   minijob convert compose examples/compose/docker-compose.yaml      # prints the equivalent job file
name: notes
services:
  web:
    image: nginx:${NGINX:-1.27}
    ports:
      - "8080:80"
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro # needs `allow_paths`, or pass --embed-files
    depends_on:
      redis:
        condition: service_healthy
    restart: unless-stopped
  redis:
    image: redis:7
    command: redis-server --appendonly yes
    volumes:
      - data:/data
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 5s
    restart: unless-stopped
volumes:
  data:
