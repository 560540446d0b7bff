#!/usr/bin/env bash
# Builds a libvirt box for software emulation out of Debian 12's packages. emulate.sh runs it.
#
#   vagrant/box.sh FOLDER        writes FOLDER/kybern.box; the base system is kept there for the next build
#
# An emulated processor is 10 to 20 times slower, so packages are unpacked and compiled here, by deploy/install.sh. In
# the machines, the same script finds that work done. The box has no boot loader: libvirt starts its kernel directly.
set -euo pipefail
CHECKOUT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
WORK=$(realpath "${1:?usage: box.sh FOLDER}")
ROOT=$WORK/root BOX=$WORK/box
PACKAGES=systemd,systemd-sysv,dbus,udev,kmod,procps,openssh-server,sudo,rsync,python3-venv,tiny-initramfs-core
PACKAGES+=,docker.io,apparmor,iptables,nftables,conntrack,iproute2,busybox-static

inside() { env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 unshare --mount --net --mount-proc --root "$ROOT" env "$@"; }

if [ ! -d "$ROOT" ]; then
  echo "==> Debian 12"
  rm -rf --one-file-system "$ROOT.new"
  # The kernel is only unpacked: installing it would build an initramfs for the disks of this machine.
  # shellcheck disable=SC2016
  mmdebstrap --quiet --mode=root --variant=apt --include="$PACKAGES" \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG && cd "$1/tmp" &&
      apt-get -qq download $(apt-cache depends linux-image-cloud-amd64 | sed -n "s/.*Depends: //p") &&
      dpkg-deb --fsys-tarfile linux-image-*.deb | tar -x --keep-directory-symlink -C "$1"' \
    bookworm "$ROOT.new"
  mv "$ROOT.new" "$ROOT"
fi

echo "==> what Vagrant expects of a box"
rm -rf "$BOX" && mkdir "$BOX"
kernel=$(basename "$ROOT"/lib/modules/*)
inside depmod "$kernel"
inside mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk,ext4 "$kernel"
cp "$ROOT/boot/vmlinuz-$kernel" "$BOX/vmlinuz"
cp "$ROOT/boot/initrd" "$BOX/initrd"
# sshd refuses a locked account; '*' matches no password.
inside id vagrant &>/dev/null || inside useradd --create-home --shell /bin/bash --password '*' vagrant
ssh-keygen -q -t ed25519 -N '' -C vagrant -f "$BOX/key"
install -D -m 0644 "$BOX/key.pub" "$ROOT/home/vagrant/.ssh/authorized_keys"
printf 'Defaults !fqdn, !pam_session, !syslog\nvagrant ALL=(ALL) NOPASSWD: ALL\n' >"$ROOT/etc/sudoers.d/vagrant"
printf 'UsePAM no\nKexAlgorithms curve25519-sha256,ecdh-sha2-nistp256\n' >"$ROOT/etc/ssh/sshd_config.d/box.conf"
printf '[Match]\nName=eth0\n[Network]\nDHCP=ipv4\n[DHCPv4]\nClientIdentifier=mac\n' \
  >"$ROOT/etc/systemd/network/10-eth0.network"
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
inside systemctl --quiet disable docker.service containerd.service
mkdir -p "$ROOT/etc/systemd/system/service.d"
printf '[Service]\nTimeoutStartSec=20min\nWatchdogSec=0\n' >"$ROOT/etc/systemd/system/service.d/emulated.conf"

echo "==> Kybern"
wheels=/var/cache/kybern
python=$CHECKOUT/.venv/bin/python
[ -x "$python" ] || make --no-print-directory -C "$CHECKOUT" .venv/.run
export PIP_CONSTRAINT=$CHECKOUT/constraints.txt PIP_BUILD_CONSTRAINT=$CHECKOUT/constraints.txt
pip=("$python" -m pip --quiet --disable-pip-version-check)
rm -f "$ROOT$wheels"/kybern-*.whl
# pysyncobj is published only as source, which pip does not download for another version of Python.
# Without --use-pep517, an older pip builds it with the `wheel` package, which a new environment lacks.
"${pip[@]}" wheel --use-pep517 --no-deps --find-links "$ROOT$wheels" --wheel-dir "$ROOT$wheels" "$CHECKOUT" pysyncobj
wheel=$wheels/$(basename "$ROOT$wheels"/kybern-*.whl)
"${pip[@]}" download --python-version 3.11 --only-binary :all: --find-links "$ROOT$wheels" --dest "$ROOT$wheels" "$ROOT$wheel"
cp "$CHECKOUT/deploy/install.sh" "$ROOT$wheels"
inside PIP_NO_INDEX=1 PIP_FIND_LINKS=$wheels "$wheels/install.sh" --node "$wheel" >/dev/null
"$python" -m lab.kubectl "$ROOT/usr/local/bin" >/dev/null
echo "$wheel" >"$WORK/source"

echo "==> $WORK/kybern.box"
mkfs.ext4 -q -d "$ROOT" "$BOX/disk" 4G
qemu-img convert -O qcow2 "$BOX/disk" "$BOX/box.img"
rm "$BOX/disk"
echo '{"provider": "libvirt", "format": "qcow2", "virtual_size": 4}' >"$BOX/metadata.json"
cat >"$BOX/Vagrantfile" <<'RUBY'
Vagrant.configure('2') do |config|
  config.ssh.private_key_path = File.join(__dir__, 'key')
  config.ssh.insert_key = false
  config.ssh.connect_timeout = 120
  config.ssh.shell = 'bash'
  config.vm.allow_fstab_modification = false
  config.vm.guest = :debian
  config.vm.boot_timeout = 1200
  config.vm.provider :libvirt do |libvirt|
    libvirt.driver = 'qemu'
    libvirt.cpu_mode = 'custom'
    # NumPy's wheels need x86-64-v2.
    libvirt.cpu_model = 'Nehalem'
    libvirt.kernel = File.join(__dir__, 'vmlinuz')
    libvirt.initrd = File.join(__dir__, 'initrd')
    # norandmaps: QEMU would translate each library again for each process that has it at another address.
    libvirt.cmd_line = 'root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 norandmaps mitigations=off init_on_alloc=0 ' \
                       'audit=0 nowatchdog cryptomgr.notests no_timer_check tsc=reliable'
    libvirt.disk_driver cache: 'unsafe'
    libvirt.random model: 'random'
    libvirt.graphics_type = 'none'
    libvirt.video_type = 'none'
  end
end
RUBY
tar -C "$BOX" -cf "$WORK/kybern.box" .
rm -r "$BOX"
