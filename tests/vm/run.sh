#!/usr/bin/env bash
# Runs the node tests on cgroup v2 with the systemd driver, in an emulated Debian 12 that has no network device.
#
#   sudo tests/vm/run.sh [ARGUMENTS OF PYTEST...]
#
#   E2E=FOLDER     then also run Kubernetes' NodeConformance tests, from the folder that `make conformance` built
#   RUNTIMES=...   on which of "docker containerd" those run (both)
#   FOCUS=REGEX    which of them ('\[NodeConformance\]')
#   TESTS=no       leave the node tests out
#   MEMORY=3072 LIMIT=12h   the machine's MiB, and when it is turned off
#
# The results are in .kybern/vm/results.
set -euo pipefail
CHECKOUT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORK=$(realpath --canonicalize-missing "${KYBERN_HOME:-$CHECKOUT/.kybern}/vm")

die() { echo "run.sh: $*" >&2; exit 1; }

case ${1-} in -h | --help) sed -n '2,/^set /{/^#/s/^# \{0,1\}//p}' "$0"; exit 0 ;; esac
[ "$(id -u)" = 0 ] || die "needs root: run it with sudo"
[ "$(uname -m)" = x86_64 ] || die "builds an x86-64 machine out of this one's programs; here, run the tests directly"
[ -z "${E2E:-}" ] || [ -e "$E2E/names/junit_01.xml" ] || die "E2E: make conformance has not run with $E2E"
python3 "$CHECKOUT/lab/system.py" vm
mkdir -p "$WORK"
exec 9>"$WORK/lock"
flock --nonblock 9 || die "another run is using $WORK"

MORE_PACKAGES=containernetworking-plugins,curl,e2fsprogs,etcd-client
# shellcheck source=vagrant/root.sh
. "$CHECKOUT/vagrant/root.sh"

echo "==> the tests"
tools=(pytest pytest-asyncio pytest-timeout hypothesis)
if ! inside /opt/kybern/bin/python -c 'import pytest, hypothesis' 2>/dev/null; then
  "${pip[@]}" download --python-version 3.11 --only-binary :all: --dest "$ROOT$wheels" "${tools[@]}"
  inside /opt/kybern/bin/python -m pip --quiet install --no-index --find-links $wheels "${tools[@]}"
fi
rsync --archive --delete --exclude=__pycache__ "$CHECKOUT"/{tests,examples,pyproject.toml} "$ROOT/kybern"
# Where a lab looks for it, before it would download one.
mkdir -p "$ROOT/kybern/.kybern/bin"
ln -sf /usr/local/bin/kubectl "$ROOT/kybern/.kybern/bin"
[ $# -gt 0 ] || set -- tests/lab/agent tests/lab/runtime tests/lab/node
# Compiles them here, which is faster.
inside --chdir=/kybern /opt/kybern/bin/pytest --collect-only --quiet "$@" | tail -n 1
: "${TESTS:=yes}" "${RUNTIMES:=docker containerd}" "${FOCUS:=\\[NodeConformance\\]}"
rm -rf "$ROOT/e2e"
if [ -n "${E2E:-}" ]; then
  mkdir "$ROOT/e2e"
  cp -a "$E2E"/bin/{e2e.test,kubectl} "$E2E/debian/usr/bin/docker-registry" "$E2E/registry" "$ROOT/e2e"
  for runtime in $RUNTIMES; do
    PYTHONPATH=$CHECKOUT "$python" -m tests.vm.focus "$E2E" "$runtime" "$FOCUS" >"$ROOT/e2e/$runtime.focus"
  done
fi
ARGUMENTS=("$@")
declare -p TESTS RUNTIMES ARGUMENTS >"$ROOT/kybern/settings"
cat >"$ROOT/etc/systemd/system/tests.service" <<'UNIT'
[Unit]
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
ExecStart=/kybern/tests/vm/guest.sh
StandardOutput=tty
TTYPath=/dev/ttyS0
Delegate=yes
OOMPolicy=continue
TasksMax=infinity
[Install]
WantedBy=multi-user.target
UNIT
inside systemctl --quiet enable tests

echo "==> the machine"
rm -rf "$WORK"/{disk,results}
trap 'rm -f "$WORK/disk"' EXIT
mkfs.ext4 -q -O ^has_journal -d "$ROOT" "$WORK/disk" 16G
# With icount, the machine's clock counts instructions while it works, so that no timeout depends on how slow the
# emulation is. That allows one processor only. NumPy's wheels need x86-64-v2.
timeout --foreground "${LIMIT:-12h}" qemu-system-x86_64 -nodefaults -no-user-config -no-reboot -display none -nic none \
  -accel tcg,tb-size=1024 -cpu Nehalem -icount shift=0 -m "${MEMORY:-3072}" -device virtio-rng-pci -serial stdio \
  -drive "file=$WORK/disk,format=raw,if=virtio,cache=unsafe" -kernel "$ROOT/boot/vmlinuz-$kernel" \
  -initrd "$ROOT/boot/initrd" -append "$KERNEL_OPTIONS panic=-1 loglevel=2" </dev/null || true
debugfs -c -R "rdump /results $WORK" "$WORK/disk" 2>/dev/null
[ -e "$WORK/results/passed" ] || die "not all tests have passed: see $WORK/results"
