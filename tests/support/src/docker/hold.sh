# Usage: `hold DIR GROUP`, where DIR is a test Docker daemon's directory and GROUP is the parent cgroup of its containers.
# Runs in new network and mount namespaces and keeps them open. When the test process exits, removes everything the daemon left.
trap '' INT TERM HUP
dir=$1 group=$2
ip link set lo up || exit 1
# The daemon must see the test's /run, where an agent keeps secrets. Only the directories with Docker's fixed socket paths are private.
for private in /run/docker /run/containerd; do
  mount --mkdir -t tmpfs tmpfs "$private" || exit 1
done
# A real daemon has shared mounts. These remain slaves too, so nothing propagates back to the test.
mount --make-rshared / || exit 1
echo ready
read -r _

shopt -s nullglob
groups=(/sys/fs/cgroup/"$group" /sys/fs/cgroup/*/"$group")
# An agent chooses another parent for its containers.
for container in "$dir"/data/containers/*; do
  groups+=(/sys/fs/cgroup/{,*/}minijob.slice/"${container##*/}")
done

# Kills the remaining processes. Succeeds only if there were none.
is_empty() {
  local process root members left=0
  for process in /proc/[0-9]*; do
    [ "$process/ns/mnt" -ef "/proc/$$/ns/mnt" ] && [ "$process" != "/proc/$$" ] || continue
    kill -9 "${process#/proc/}" && left=1
  done
  for root in "${groups[@]}"; do
    for members in "$root"/cgroup.procs "$root"/*/cgroup.procs; do
      # A frozen process cannot exit until it is thawed.
      [ ! -e "${members%/*}/freezer.state" ] || echo THAWED >"${members%/*}/freezer.state"
      [ ! -e "${members%/*}/cgroup.freeze" ] || echo 0 >"${members%/*}/cgroup.freeze"
      [ -e "$members" ] || continue
      while read -r process; do kill -9 "$process" && left=1; done <"$members"
    done
  done
  return "$left"
}
for _ in {1..500}; do
  is_empty && break
  sleep 0.02
done

# Read the whole list first, because each unmount changes it.
mapfile -t mounts </proc/self/mounts
for mount in "${mounts[@]}"; do
  read -r _ at _ <<<"$mount"
  case $at in "$dir"/*) umount -l "$at" ;; esac
done
rm -rf --one-file-system "$dir"
for root in "${groups[@]}"; do
  [ ! -d "$root" ] || find "$root" -depth -type d -exec rmdir {} \;
done
