# shellcheck shell=bash
# Builds the file system of an emulated machine in $WORK/root: Debian 12, its kernel, and Kybern from $CHECKOUT.
# Sourced by box.sh. The base system is kept for the next build.
#
# An emulated processor is 10 to 20 times slower, so packages are unpacked and compiled here, by deploy/install.sh. In
# the machines, the same script finds that work done. There is no boot loader: QEMU starts the kernel directly.
ROOT=$WORK/root
# shellcheck source=vagrant/common.sh
. "$CHECKOUT/vagrant/common.sh"
PACKAGES=$(node_packages),openssh-server,sudo,rsync,tiny-initramfs-core

inside() { env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 unshare --mount --net --mount-proc --root "$ROOT" env "$@"; }

if [ "$(cat "$ROOT/packages" 2>/dev/null)" != "$PACKAGES" ]; then
  echo "==> Debian 12"
  rm -rf --one-file-system "$ROOT" "$ROOT.new"
  mmdebstrap --quiet --mode=root --variant=apt --include="$PACKAGES" \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook="$(kernel_hook amd64)" bookworm "$ROOT.new"
  echo "$PACKAGES" >"$ROOT.new/packages"
  mv "$ROOT.new" "$ROOT"
fi

kernel=$(basename "$ROOT"/lib/modules/*)
inside depmod "$kernel"
inside mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk,ext4 "$kernel"
trim_system

echo "==> Kybern"
wheels=/var/cache/kybern
download_wheels "$ROOT$wheels"
wheel=$wheels/$(basename "$ROOT$wheels"/kybern-*.whl)
"$python" -m kybern.host.restic "$ROOT/usr/local/bin" >/dev/null
cp "$CHECKOUT/deploy/install.sh" "$ROOT$wheels"
inside PIP_NO_INDEX=1 PIP_FIND_LINKS=$wheels "$wheels/install.sh" --node "$wheel" >/dev/null
"$python" -m lab.kubectl "$ROOT/usr/local/bin" >/dev/null
