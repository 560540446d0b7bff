# shellcheck shell=bash
# What the emulated machines of both architectures are made with. Sourced by root.sh and tests/vm/arm64.sh.
# norandmaps: QEMU would translate each library again for each process that has it at another address.
KERNEL_OPTIONS='root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 norandmaps mitigations=off init_on_alloc=0 audit=0'
KERNEL_OPTIONS+=' nowatchdog cryptomgr.notests no_timer_check tsc=reliable'

# Prints the packages of a node, with commas. The installer runs without a network, and what it asks for depends on the
# kernel that it runs on, so these include all that it may ask for.
node_packages() {
  printf systemd,systemd-sysv,dbus,udev,kmod,procps,python3-venv,
  (cd "$CHECKOUT" && python3 -B -c 'from kybern.host.installer import every_package; print(*every_package(), sep=",")')
}

# Prints a hook for mmdebstrap that adds the kernel for architecture $1.
# It is only unpacked: installing it would build an initramfs for the disks of this machine.
kernel_hook() {
  # shellcheck disable=SC2016
  printf 'export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG && cd "$1/tmp" &&
    apt-get -qq download $(apt-cache depends linux-image-cloud-%s | sed -n "s/.*Depends: //p") &&
    dpkg-deb --fsys-tarfile linux-image-*.deb | tar -x --keep-directory-symlink -C "$1"' "$1"
}

# Leaves out of the boot what is slow and not needed. The system is in $ROOT, and `inside` runs a command there.
trim_system() {
  echo box >"$ROOT/etc/hostname"
  echo '127.0.0.1 localhost box' >"$ROOT/etc/hosts"
  truncate --size=0 "$ROOT"/etc/{fstab,machine-id,resolv.conf}
  rm -f "$ROOT/var/lib/dbus/machine-id"
  inside systemctl --quiet enable systemd-networkd
  inside systemctl --quiet mask systemd-networkd-wait-online e2scrub_reap {apt-daily,apt-daily-upgrade,e2scrub_all}.timer \
    {dpkg-db-backup,fstrim}.timer getty.target apparmor modprobe@ systemd-{logind,hostnamed,timedated,binfmt,sysusers} \
    {dev-hugepages,sys-kernel-debug,sys-kernel-tracing}.mount
  # Each `systemctl daemon-reload` runs them all.
  rm -f "$ROOT"/lib/systemd/system-generators/*
  # Masters need no engine; on nodes, its socket starts it.
  inside systemctl --quiet disable docker.service containerd.service haproxy.service
  mkdir -p "$ROOT/etc/systemd/system/service.d"
  printf '[Service]\nTimeoutStartSec=20min\nWatchdogSec=0\n' >"$ROOT/etc/systemd/system/service.d/emulated.conf"
}

# Puts the wheels of $CHECKOUT and its libraries into the folder $1; further arguments are for `pip download`.
# Sets $python and $pip to this machine's.
download_wheels() {
  python=$CHECKOUT/.venv/bin/python
  [ -x "$python" ] || make --no-print-directory -C "$CHECKOUT" .venv/.run
  export PIP_CONSTRAINT=$CHECKOUT/constraints.txt PIP_BUILD_CONSTRAINT=$CHECKOUT/constraints.txt
  pip=("$python" -m pip --quiet --disable-pip-version-check)
  rm -f "$1"/kybern-*.whl
  # pysyncobj is published only as source, which pip does not download for another version of Python.
  # Without --use-pep517, an older pip builds it with the `wheel` package, which a new environment lacks.
  "${pip[@]}" wheel --use-pep517 --no-deps --find-links "$1" --wheel-dir "$1" "$CHECKOUT" pysyncobj
  "${pip[@]}" download --python-version 3.11 --only-binary :all: --find-links "$1" --dest "$1" "${@:2}" "$1"/kybern-*.whl
}
