# A container that prints a line every ten seconds. Requires Docker 20.10 or newer on the node.
name: container
image: busybox:1.36
args: [sh, -c, 'while true; do echo "hello from $(hostname)"; sleep 10; done']
resources: {cpu: 50m, memory: 16MiB}
