#!/usr/bin/env bash
# Tests the Vagrantfile without hardware virtualization and without downloading a box: builds one, brings the machines
# up with libvirt in software emulation, asks the example on every node, destroys a master and asks again.
#
#   sudo vagrant/emulate.sh [COMMAND...]
#
# A COMMAND, such as bash, runs instead of the test, with vagrant and kubectl ready to use. libvirt runs in namespaces of
# its own: it does not touch this machine's networks or VMs, and everything ends with the script.
set -euo pipefail
CHECKOUT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
WORK=$(realpath --canonicalize-missing "${KYBERN_HOME:-$CHECKOUT/.kybern}/emulation")

die() { echo "emulate.sh: $*" >&2; exit 1; }
say() { echo "==> $* ($SECONDS s)"; }
patiently() {
  local deadline=$((SECONDS + 900))
  until "$@"; do [ $SECONDS -lt $deadline ] || die "gave up on: $*"; sleep 5; done
}
# Whether node number $1 passes a request to a pod whose answer matches $2.
answers() { curl --silent --max-time 10 "http://192.168.56.$((100 + $1)):30080/" | grep "$2"; }

if [ -z "${KYBERN_EMULATING:-}" ]; then
  case ${1-} in -*) sed -n '2,/^set /{/^#/s/^# \{0,1\}//p}' "$0"; exit 0 ;; esac
  [ "$(id -u)" = 0 ] || die "needs root: run it with sudo"
  python3 "$CHECKOUT/lab/system.py" emulation
  mkdir -p "$WORK"
  exec 9>"$WORK/lock"
  flock --nonblock 9 || die "another run is using $WORK"
  "$CHECKOUT/vagrant/box.sh" "$WORK"
  rm -rf "$WORK/run"
  trap 'rm -rf "$WORK/run"' EXIT
  KYBERN_EMULATING=1 unshare --net --mount --pid --kill-child --mount-proc "$0" "$@"
  exit
fi

ip link set lo up
mount -t tmpfs tmpfs /run
for folder in /etc/libvirt /var/{lib,log,cache}/libvirt; do
  mkdir -p "$WORK/run$folder"
  mount --bind "$WORK/run$folder" "$folder"
done
mkdir /var/lib/libvirt/images
echo 'auth_unix_rw = "none"' >/etc/libvirt/libvirtd.conf
printf '%s\n' 'user = "root"' 'group = "root"' 'security_driver = "none"' 'cgroup_controllers = []' 'namespaces = []' \
  'stdio_handler = "file"' 'remember_owner = 0' >/etc/libvirt/qemu.conf
libvirtd --daemon

# A copy, so that the state and kubeconfig of a `vagrant up` in the checkout stay as they are.
rsync --archive --exclude-from="$CHECKOUT/.gitignore" --exclude=/.git "$CHECKOUT"/{deploy,examples,vagrant} "$WORK/run/checkout"
cd "$WORK/run/checkout/vagrant"
export VAGRANT_HOME=$WORK/run/home VAGRANT_CHECKPOINT_DISABLE=1 VAGRANT_DEFAULT_PROVIDER=libvirt
export KUBECONFIG=$PWD/admin.kubeconfig KUBECACHEDIR=$WORK/run/kubectl PATH=$PATH:$WORK/root/usr/local/bin
export no_proxy='*' KYBERN_BOX=kybern KYBERN_CPUS=1 KYBERN_MEMORY=${KYBERN_MEMORY:-1024}
export KYBERN_INIT='--set node_lease_interval=20 --set node_grace_period=180 --set leader_lease=60'
KYBERN_SOURCE=$(cat "$WORK/source") && export KYBERN_SOURCE
vagrant box add --name kybern "$WORK/kybern.box" >/dev/null
if [ $# -gt 0 ]; then
  "$@"
  exit
fi

# The commands at the top of the manual's page, as they stand there.
cd ..
mapfile -t commands < <(sed -n '/^## /q; s/^    //p' "$CHECKOUT/docs/vagrant.md")
for command in "${commands[@]}"; do
  say "$command"
  case $command in curl* | kubectl*) patiently eval "$command" ;; *) eval "$command" ;; esac
done
nodes=$(seq "${KYBERN_NODES:-2}")
for node in $nodes; do patiently answers "$node" '^hello 1 '; done
patiently kubectl get nodes,pods --output wide
say "the example answers on every node"

[ "${KYBERN_MASTERS:-3}" -ge 3 ] || exit 0
vagrant destroy --force m1
patiently kubectl set image deployment/hello hello=kybern/hello:2
for node in $nodes; do
  for other in $nodes; do patiently answers "$node" "^hello 2 .* on n$other\$"; done
done
say "without m1, the cluster has started version 2, and every node reaches it on every other"
