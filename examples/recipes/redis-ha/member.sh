#!/bin/sh
# Starts and checks one member. Sentinel elects the primary; this script only follows its choice.
set -eu

self=$MINIJOB_JOB-$MINIJOB_ALLOC_INDEX
members="$MINIJOB_JOB-0 $MINIJOB_JOB-1 $MINIJOB_JOB-2"
peers=$(echo "$members" | tr ' ' '\n' | grep -vx "$self")

# Exists once the volume holds the data. Until then, this member must not become the primary, because the others would
# copy its empty database.
has_data=/data/has-data
handing_over=/tmp/handing-over

# ask HOST PORT COMMAND..: prints nothing if the host does not answer.
ask() {
  host=$1 port=$2
  shift 2
  timeout 2 redis-cli -h "$host" -p "$port" "$@" 2>/dev/null | tr -d '\r'
}

# Prints `EPOCH PRIMARY` for each Sentinel that answers, the newest configuration first.
opinions() {
  for member in $members; do
    ask "$member" 26379 sentinel master main |
      awk 'key == "ip" { primary = $0 } key == "config-epoch" { print $0, primary } { key = $0 }'
  done | sort -rn
}

# count_peers PATTERN: prints the number of peers whose replication status matches.
count_peers() {
  for peer in $peers; do ask "$peer" 6379 info replication; done | grep -c "$1" || true
}

quoted_password() {
  printf '"%s"' "$(printf %s "$REDISCLI_AUTH" | sed 's/[\\"]/\\&/g')"
}

run_sentinel() {
  # Sentinel stores its elections in its configuration file.
  file=/data/sentinel.conf
  if [ -e $file ]; then
    grep -vE '^(requirepass|user|sentinel auth-pass) ' $file >$file.new
  else
    primary=$(opinions | awk 'NR == 1 { print $2 }')
    # With a fixed ID, a replaced member does not count as a fourth voter.
    printf 'sentinel %s\n' "myid $(printf %040d "$MINIJOB_ALLOC_INDEX")" \
      'resolve-hostnames yes' 'announce-hostnames yes' "announce-ip $self" \
      "monitor main ${primary:-$MINIJOB_JOB-0} 6379 2" \
      'down-after-milliseconds main 5000' 'failover-timeout main 10000' >$file.new
  fi

  printf '%s\n' "requirepass $(quoted_password)" "sentinel auth-pass main $(quoted_password)" >>$file.new
  sync $file.new
  mv $file.new $file
  exec redis-server $file --sentinel
}

# Waits until it is safe to start, and sets `primary`.
find_primary() {
  while true; do
    # One Sentinel alone may have missed a failover.
    primary=$(opinions | awk 'NR == 1 { newest = $2 } NR == 2 { print newest }')

    if [ -z "$primary" ]; then
      echo "waiting for a second Sentinel"
    elif [ "$primary" != "$self" ] || [ -e $has_data ]; then
      return
    elif [ "$(count_peers '^slave_priority:0$')" = 2 ]; then
      echo "no member has data, so this is a new database"
      touch $has_data
      sync /data
      return
    else
      echo "this member is empty; waiting for Sentinel to promote another one"
    fi
    sleep 1
  done
}

allow_promotion_after_first_copy() {
  complete='^(master_link_status:up|aof_rewrite_in_progress:0|aof_rewrite_scheduled:0)$'
  until [ "$(ask 127.0.0.1 6379 info | grep -cE "$complete")" = 3 ]; do sleep 0.2; done

  until [ "$(ask 127.0.0.1 6379 config set replica-priority 100)" = OK ]; do sleep 1; done
  touch $has_data
  sync /data
}

run_server() {
  trap 'exit 0' TERM
  rm -f $handing_over
  find_primary

  # A primary that has lost its replicas stops taking writes, which limits the loss in a network partition.
  file=/dev/shm/redis.conf
  printf '%s\n' 'dir /data' 'appendonly yes' 'repl-diskless-sync-delay 0' "replica-announce-ip $self" \
    'min-replicas-to-write 1' 'min-replicas-max-lag 3' \
    "requirepass $(quoted_password)" "masterauth $(quoted_password)" >$file

  if [ "$primary" != "$self" ]; then
    echo "replicaof $primary 6379" >>$file
  fi
  if [ ! -e $has_data ]; then
    echo 'replica-priority 0' >>$file
    allow_promotion_after_first_copy &
  fi
  exec redis-server $file "$@"
}

# Passes only while the server takes writes. This check has no timeout of its own, because a slow answer is no demotion.
is_primary() {
  [ ! -e $handing_over ] &&
    [ "$(redis-cli info replication | grep -cE '^(role:master|min_slaves_good_slaves:[1-9])')" = 2 ]
}

is_healthy() {
  status=$(redis-cli info)
  if [ ! -e $has_data ] || ! echo "$status" | grep -qE '^(role:master|master_link_status:up)'; then
    echo "this member does not replicate"
    return 1
  fi
  if echo "$status" | grep -E '^(aof_last_write|rdb_last_bgsave)_status:err'; then
    return 1
  fi

  # Sentinel learns of replicas only from the primary, every 10 seconds. If the primary is lost first, it promotes none.
  if [ "$(ask "$self" 26379 sentinel master main | sed -n '/^num-slaves$/{n;p;}')" = 0 ]; then
    echo "Sentinel has not discovered a replica yet"
    return 1
  fi
  redis-cli -e -h "$self" -p 26379 sentinel ckquorum main
}

# Ignores a replica that has been silent for 5 seconds, because Sentinel does not promote it.
replicas_have_all_writes() {
  status=$(redis-cli info replication | tr -d '\r')
  offset=$(echo "$status" | sed -n 's/^master_repl_offset://p')
  ! echo "$status" | grep 'state=online.*,lag=[0-5]$' | grep -qv ",offset=$offset,"
}

# Lets Sentinel promote a replica. No peer is left if the whole job stops.
hand_over() {
  redis-cli info replication | grep -q '^role:master' || return 0

  # Sentinel does not stop the writes to the old primary, so they would be lost.
  touch $handing_over
  redis-cli client pause 30000 write
  while [ "$(count_peers '^role:')" != 0 ]; do
    known=$(opinions)
    if [ -n "$known" ] && ! echo "$known" | grep -q " $self\$"; then
      return
    fi
    if [ "$(count_peers '^role:master')" = 0 ] && replicas_have_all_writes; then
      ask "$self" 26379 sentinel failover main
    fi
    sleep 0.2
  done
}

umask 077
action=$1
shift
case $action in
  sentinel) run_sentinel ;;
  server) run_server "$@" ;;
  is-primary) is_primary ;;
  is-healthy) is_healthy ;;
  hand-over) hand_over ;;
  *) echo "unknown action $action" >&2 && exit 2 ;;
esac
