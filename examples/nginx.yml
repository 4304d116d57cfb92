# An nginx reverse proxy whose upstream list is generated from Consul by a template.
#
#   minijob run examples/nginx.yml
#   minijob scale hello 5              # nginx picks up the new backends within a second
#   minijob restart hello              # restarts the backends without dropping requests
#
# Requires nginx and python3 on the nodes, and `registries: {consul: {}}` in each agent.yml.
name: hello
count: 2
command: /bin/sh
args: [-c, "echo $MINIJOB_ALLOC_INDEX > index.html; exec python3 -m http.server $MINIJOB_PORT_HTTP"]
ports: {http: {}}
# Give nginx time to notice the deregistration before the backend receives its stop signal.
shutdown_delay: 3s
update: {min_healthy_time: 2s}
services: [{port: http, checks: [{http: /, interval: 1s}]}]
---
name: proxy
command: nginx
args: [-p, ./, -c, nginx.conf, -e, stderr]
ports: {http: {}}
templates:
  - to: nginx.conf
    on_change: {signal: SIGHUP}
    debounce: 200ms
    content: |
      daemon off;
      pid nginx.pid;
      error_log stderr;
      events {}
      http {
        access_log off;
        client_body_temp_path tmp;
        proxy_temp_path tmp;
        fastcgi_temp_path tmp;
        uwsgi_temp_path tmp;
        scgi_temp_path tmp;
        upstream hello {
          {% for one in service("hello") %}
          server {{ one.address }}:{{ one.port }};
          {% else %}
          server 127.0.0.1:1 down;
          {% endfor %}
        }
        server {
          listen {{ port.http }};
          location / { proxy_pass http://hello; }
        }
      }
