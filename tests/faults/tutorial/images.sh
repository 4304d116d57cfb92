#!/bin/bash
# Builds stand-ins for the tutorial's images from Debian's programs, so that the test needs no registry. Runs on each machine.
set -euo pipefail

docker import --change='ENV PATH=/usr/lib/postgresql/17/bin:/usr/sbin:/usr/bin' --change='VOLUME /var/lib/postgresql/data' \
  postgres-image.tar postgres:17-trixie
rm postgres-image.tar

source ./base-images.sh

begin /usr/bin/python3 /usr/lib/python3/dist-packages/psycopg2/*.{py,so} /usr/lib/python3.11/{*.py,lib-dynload/*.so} \
  /usr/lib/python3.11/{__pycache__,collections,email,encodings,html,http,importlib,json,logging,re,urllib}
for tag in 1 2 broken; do
  cp /root/shop.py .
  [ $tag != broken ] || sed -i 's/create table/create mistake/' shop.py
  finish registry.example.com/shop:$tag 'USER nobody' 'ENTRYPOINT ["python3", "-u", "/shop.py"]'
done
