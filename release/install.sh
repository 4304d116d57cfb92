#!/bin/sh
# Installs or upgrades minijob from a release's tarball, after verifying its checksum.
#
#   sudo sh install.sh [LOCATION]
#
# LOCATION is the directory or the URL that has the tarball and SHA256SUMS. The default is the directory of this script.
# Set PREFIX to install somewhere other than /usr/local.
set -eu
umask 022
version="" # release/package sets it

fail() { echo "install.sh: $*" >&2; exit 1; }

fetch() {
  case "$location" in
    *://*) curl --fail --silent --show-error --location --output "$work/$1" "$location/$1" ;;
    *) cp "$location/$1" "$work/$1" ;;
  esac || fail "cannot get $1 from $location; nothing was installed"
}

# A truncated download of this script does nothing, because only its last line runs a command.
main() {
  case "$#:${1:-}" in 0: | 1:[!-]*) ;; *) fail "usage: [PREFIX=DIRECTORY] sh install.sh [DIRECTORY or URL of the release files]" ;; esac
  location=${1:-$(dirname "$0")} prefix=${PREFIX:-/usr/local}
  case "$(uname -sm)" in
    "Linux x86_64" | "Linux aarch64") tarball=minijob-$version-linux-$(uname -m).tar.gz ;;
    "Darwin x86_64") tarball=minijob-$version-macos-x86_64.tar.gz ;;
    "Darwin arm64") tarball=minijob-$version-macos-aarch64.tar.gz ;;
    *) fail "minijob needs Linux or macOS on x86-64 or arm64, but this host has $(uname -sm)" ;;
  esac
  [ -n "${PREFIX:-}" ] || [ ! -e /usr/bin/minijob ] || fail "a package has installed /usr/bin/minijob; install the new package instead"
  # The binary is replaced by a rename, so it must be unpacked on the same file system.
  work=$(mkdir -p "$prefix/bin" && mktemp -d "$prefix/bin/.minijob.XXXXXX") || fail "cannot write to $prefix; use sudo, or set PREFIX"
  trap 'rm -rf "$work"' EXIT
  trap 'exit 1' HUP INT TERM

  fetch SHA256SUMS
  fetch "$tarball"
  (cd "$work" && sum=$(sha256sum "$tarball" 2>/dev/null || shasum -a 256 "$tarball") && grep -qxF "$sum" SHA256SUMS) ||
    fail "$tarball does not match its checksum in SHA256SUMS; nothing was installed"
  tar -xzf "$work/$tarball" -C "$work" --strip-components 1 --no-same-owner
  "$work/bin/minijob" version >/dev/null || fail "the binary does not run here; it needs glibc 2.17 or later"
  sync "$work/bin/minijob"
  cp -R "$work/share" "$prefix/"
  mv -f "$work/bin/minijob" "$prefix/bin/minijob"
  echo "installed minijob $version as $prefix/bin/minijob"

  if [ "$(id -u)" = 0 ] && [ -d /run/systemd/system ] && [ -d /etc/minijob ]; then
    "$prefix/bin/minijob" up --restart
  fi
}

main "$@"
