#!/usr/bin/env bash
# Builds a libvirt box for software emulation out of Debian 12's packages. emulate.sh runs it.
#
#   vagrant/box.sh FOLDER        writes FOLDER/kybern.box; the base system is kept there for the next build
set -euo pipefail
CHECKOUT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
WORK=$(realpath "${1:?usage: box.sh FOLDER}")
BOX=$WORK/box
# shellcheck source=vagrant/root.sh
. "$CHECKOUT/vagrant/root.sh"
echo "$wheel" >"$WORK/source"

echo "==> what Vagrant expects of a box"
rm -rf "$BOX" && mkdir "$BOX"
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

echo "==> $WORK/kybern.box"
mkfs.ext4 -q -d "$ROOT" "$BOX/disk" 4G
qemu-img convert -O qcow2 "$BOX/disk" "$BOX/box.img"
rm "$BOX/disk"
echo "$KERNEL_OPTIONS" >"$BOX/options"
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
    libvirt.cmd_line = File.read(File.join(__dir__, 'options')).strip
    libvirt.disk_driver cache: 'unsafe'
    libvirt.random model: 'random'
    libvirt.graphics_type = 'none'
    libvirt.video_type = 'none'
  end
end
RUBY
tar -C "$BOX" -cf "$WORK/kybern.box" .
rm -r "$BOX"
