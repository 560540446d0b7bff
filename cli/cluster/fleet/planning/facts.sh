# Prints the facts about a machine for `kybern cluster`, as lines of a key and a value. facts.py runs this script as
# root, defines the function `stamp` before it, and parses the output. A line `flag NAME` says that a condition holds.
# The script changes nothing, and needs only what every Debian and Ubuntu has.
set +e
has() { command -v "$1" >/dev/null; }
flag() { key=$1; shift; if "$@" >/dev/null 2>&1; then echo "flag $key"; fi; }

echo "hostname $(uname -n)"
(. /etc/os-release; echo "system $ID"; echo "like $ID_LIKE"; echo "release $VERSION_ID")
# A Raspberry Pi may have a 64-bit kernel below 32-bit programs.
echo "architecture $(dpkg --print-architecture || uname -m)"
echo "machine_id $(cat /etc/machine-id)"
echo "boot_id $(cat /proc/sys/kernel/random/boot_id)"
echo "free_disk $(df --block-size=1 --output=avail /opt /var/lib | tail -n +2 | sort -n | head -n 1)"
echo "memory $(sed -n 's/^MemTotal: *\([0-9]*\).*/\1/p' /proc/meminfo)"
echo "cpus $(nproc)"
echo "controllers $(cat /sys/fs/cgroup/cgroup.controllers) $(sed -n 's/^\([a-z_]*\)\t.*\t1$/\1/p' /proc/cgroups | xargs)"
flag systemd test -d /run/systemd/system
flag apt has apt-get
flag dockerd has dockerd
flag docker_snap test -e /snap/docker/current
# Root cannot lower OOM scores without CAP_SYS_RESOURCE, or in a user namespace.
bounding=$(sed -n 's/^CapBnd:\s*//p' /proc/self/status)
(( 16#${bounding:-0} >> 24 & 1 )) && grep -q 4294967295 /proc/self/uid_map || echo "flag restricted"
flag ufw grep -x ENABLED=yes /etc/ufw/ufw.conf
flag firewalld systemctl is-active firewalld
for unit in k3s k3s-agent kubelet rke2-server rke2-agent k0scontroller k0sworker snap.microk8s.daemon-kubelite; do
  if compgen -G "/etc/systemd/system/*.wants/$unit.service" >/dev/null; then echo "rival $unit"; fi
done

if has ip; then
  # No packet is sent; the address only selects the default route.
  ip -4 route get 198.51.100.1 | sed -n 's/.* src \([0-9.]*\).*/default_address \1/p'
  ip -4 -oneline address show up scope global | while read -r _ link _ address _; do echo "address ${address%/*} $link"; done
  ip -4 route show | sed -n 's/^\([0-9][0-9./]*\) \(.* \)\?dev \([^ ]*\).*/route \1 \3/p'
else
  hostname -I | xargs -n 1 | grep -v : | sed 's/^/address /'
fi
# The state 0A is a listening TCP socket, and 07 is a UDP socket that is bound but not connected.
cat /proc/net/tcp /proc/net/tcp6 | while read -r _ own _ state _; do
  [ "$state" != 0A ] || echo "port $((16#${own##*:}))"
done
cat /proc/net/udp /proc/net/udp6 | while read -r _ own _ state _; do
  [ "$state" != 07 ] || echo "udp $((16#${own##*:}))"
done

if has kybern; then
  prefix=$(dirname "$(readlink -f "$(command -v kybern)")")/..
  # The same test as `stranded` in install.sh. Kybern does not start then, so its files have to tell the version.
  packages=$prefix/lib/python$("$prefix/bin/python" --version | grep -o '3\.[0-9]*' | head -n 1)/site-packages
  info=$(readlink "$prefix/lib/rebuilding" || compgen -G "$packages/kybern-*.dist-info/INSTALLER" >/dev/null ||
    ls -t "$prefix"/lib/python*/site-packages/kybern-*.dist-info/INSTALLER | sed -n '1s|/INSTALLER$||p')
  if [ -f "$prefix/pyvenv.cfg" ] && [ -n "$info" ]; then
    echo "flag python_changed"
    echo "version $(sed -n 's/^Version: //p' "$info/METADATA")$(sed 's/^/+/' "$info/../kybern/BUILD")"
  else
    echo "version $(kybern --version | cut -d ' ' -f 2)"
  fi
fi
flag upgrading test -d /opt/kybern.previous/settings
for file in cluster.yaml store.yaml master.yaml node.yaml pki/{ca,store,master,node}.crt record.json authentication.yaml audit-policy.yaml; do
  [ ! -e "/etc/kybern/$file" ] || echo "file $file $(base64 -w 0 "/etc/kybern/$file")"
done
store=$(sed -n 's/^data_dir: *//p' /etc/kybern/store.yaml | tr -d "\"'\r")
flag store_data test -e "${store:-/var/lib/kybern/store}/identity.json"
flag store_joining test -e "${store:-/var/lib/kybern/store}/joining"
for daemon in store master node; do
  flag "$daemon-enabled" systemctl is-enabled "kybern-$daemon"
  flag "$daemon-active" systemctl is-active "kybern-$daemon"
done
flag node-starting test "$(systemctl show --property=SubState --value kybern-node)" = start
echo "stamp $(stamp)"
echo "time $(date +%s.%N)"
