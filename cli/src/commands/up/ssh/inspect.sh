# Prints the facts about a host as lines of NAME=VALUE. Runs as root, and changes nothing.
set +e
echo "system=$(uname -sm)"
echo "name=$(uname -n)"
echo "free_kb=$(df -Pk /usr/local /var/lib | awk 'NR > 1 {print $4}' | sort -n | head -n 1)"
[ -d /run/systemd/system ] && echo systemd=yes
{ command -v dockerd || timeout 10 docker version; } >/dev/null 2>&1 && echo docker=yes
command -v nft >/dev/null && echo nft=yes

# The bridges of Docker and libvirt lead to no other host.
echo "addresses=$(ip -o address show scope global | awk '$2 !~ /^(docker|br-|virbr)/ && !/temporary/ {sub("/.*", "", $4); printf "%s ", $4}')"

if program=$(command -v minijob); then
  echo "program=$program"
  echo "version=$(minijob version | cut -d ' ' -f 2)"
  echo "sha256=$(sha256sum <"$program" | cut -d ' ' -f 1)"
fi

[ -e /var/lib/minijob/server/ca.pem ] && echo ca=yes
[ -e /etc/minijob/server.yml ] && echo "join=$(minijob server --print-config | sed -n 's/^join: \[\(.*\)\].*/\1/p' | tr -d '" ')"
if [ -e /etc/minijob/agent.yml ]; then
  echo "servers=$(minijob agent --print-config | sed -n 's/^servers: \[\(.*\)\].*/\1/p' | tr -d '" ')"
  minijob agent --print-config | sed -n 's/^name: "\{0,1\}\([^ "]*\).*/name=\1/p'
fi

for unit in minijob-server minijob-agent; do
  case $(readlink "/proc/$(systemctl show --property MainPID $unit | cut -d = -f 2)/exe") in *"(deleted)") echo runs_old_binary=yes ;; esac
done
true
