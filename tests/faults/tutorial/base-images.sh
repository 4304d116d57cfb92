# Defines the functions that build images from Debian's programs, and builds a stand-in for postgres:17.

# begin PATH..: starts a root directory with busybox, the files and their libraries.
begin() {
  cd "$(mktemp -d)" && chmod 755 . && mkdir bin etc && mkdir -m 1777 tmp
  cp /bin/busybox bin/ && chroot . /bin/busybox --install -s /bin
  printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n' >etc/passwd
  printf 'root:x:0:\npostgres:x:999:\n' >etc/group
  cp -rL --parents "$@" $(ldd "$@" 2>/dev/null | grep -P '^\t' | grep -o '/[^ ]*' | sort -u) .
}

# finish NAME INSTRUCTION..
finish() {
  local changes=("${@:2}")
  tar -c . | docker import "${changes[@]/#/--change=}" - "$1"
}

pg=/usr/lib/postgresql/15
begin $pg/bin/{postgres,initdb,pg_ctl,pg_isready} $pg/lib/{plpgsql,dict_snowball}.so /usr/share/postgresql/15
mkdir -p usr/share/zoneinfo
install -d -o 999 var/lib/postgresql/data var/run/postgresql
# Like the official entrypoint, it starts as root, and creates a database with a password in an empty volume.
cat >entrypoint <<'END'
[ "$1" = postgres ] || exec "$@"
[ "$(id -u)" != 0 ] || { chown postgres "$PGDATA" && exec su -p postgres -c "sh -e /entrypoint postgres"; }
if [ ! -e "$PGDATA/base" ]; then
  echo "$POSTGRES_PASSWORD" >/tmp/password
  initdb --no-sync --pwfile /tmp/password
  echo host all all all scram-sha-256 >>"$PGDATA/pg_hba.conf"
fi
exec postgres -i
END
finish postgres:17 "ENV PATH=/bin:$pg/bin PGDATA=/var/lib/postgresql/data" 'VOLUME /var/lib/postgresql/data' 'EXPOSE 5432' \
  'ENTRYPOINT ["sh", "-e", "/entrypoint"]' 'CMD ["postgres"]'
