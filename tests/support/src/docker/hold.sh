# Run by `hold.rs` in a network and with mounts that are new: `hold DIR GROUP`, the directory of an engine and the control group above its
# containers. Holds both until whoever started it is gone, however that ended, and then leaves nothing of the engine.
trap '' INT TERM HUP
dir=$1 group=$2
ip link set lo up || exit 1
# Engines put sockets and locks there, whatever they are told: nobody else sees them.
mount -t tmpfs tmpfs /run || exit 1
echo ready
read -r _

shopt -s nullglob
groups=(/sys/fs/cgroup/"$group" /sys/fs/cgroup/*/"$group")

# Kills what is there, and fails while there was something.
is_empty() {
  local process root members left=0
  for process in /proc/[0-9]*; do
    [ "$process/ns/mnt" -ef "/proc/$$/ns/mnt" ] && [ "$process" != "/proc/$$" ] || continue
    kill -9 "${process#/proc/}" && left=1
  done
  for root in "${groups[@]}"; do
    for members in "$root"/cgroup.procs "$root"/*/cgroup.procs; do
      # What is paused dies when it goes on.
      [ ! -e "${members%/*}/freezer.state" ] || echo THAWED >"${members%/*}/freezer.state"
      [ ! -e "${members%/*}/cgroup.freeze" ] || echo 0 >"${members%/*}/cgroup.freeze"
      while read -r process; do kill -9 "$process" && left=1; done <"$members"
    done
  done
  return "$left"
}
for _ in {1..500}; do
  is_empty && break
  sleep 0.02
done

# Read as a whole first: the list moves on with each that goes.
mapfile -t mounts </proc/self/mounts
for mount in "${mounts[@]}"; do
  read -r _ at _ <<<"$mount"
  case $at in "$dir"/*) umount -l "$at" ;; esac
done
rm -rf --one-file-system "$dir"
for root in "${groups[@]}"; do
  [ ! -d "$root" ] || find "$root" -depth -type d -exec rmdir {} \;
done
