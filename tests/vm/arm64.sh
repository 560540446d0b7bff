#!/usr/bin/env bash
# Installs Kybern in an emulated arm64 Debian 12 that has no network device, and uses it there.
#
#   sudo tests/vm/arm64.sh
#
#   MEMORY=3072 LIMIT=2h   the machine's MiB, and when a boot is cut short
#
# The machine boots three times (arm64-guest.sh): to configure Debian, to run deploy/install.sh, and for the checks.
# The disks of the first two are kept in .kybern/arm64 until their packages change. Each boot's log is there too.
set -euo pipefail
CHECKOUT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORK=$(realpath --canonicalize-missing "${KYBERN_HOME:-$CHECKOUT/.kybern}/arm64")
# The second disk, which the machine sees as /kybern.
FILES=$WORK/files

die() { echo "arm64.sh: $*" >&2; exit 1; }
say() { echo "==> $* ($SECONDS s)"; }

case ${1-} in
'') ;;
-h | --help) sed -n '2,/^set /{/^#/s/^# \{0,1\}//p}' "$0"; exit 0 ;;
*) die "takes no arguments: see --help" ;;
esac
[ "$(id -u)" = 0 ] || die "needs root: run it with sudo"
python3 "$CHECKOUT/lab/system.py" arm64
mkdir -p "$FILES"
exec 9>"$WORK/lock"
flock --nonblock 9 || die "another run is using $WORK"
trap 'rm -f "$WORK"/{disk,files.disk}' EXIT
# shellcheck source=vagrant/common.sh
. "$CHECKOUT/vagrant/common.sh"
NODE_PACKAGES=$(node_packages)

# Runs the stage $1 of arm64-guest.sh on $WORK/disk, with $2 as the first process; further arguments are for QEMU.
boot() {
  cp "$CHECKOUT"/{tests/vm/arm64-guest.sh,vagrant/common.sh,deploy/install.sh} "$FILES"
  rm -f "$WORK/files.disk"
  mkfs.ext4 -q -O ^has_journal -d "$FILES" "$WORK/files.disk" 2G >/dev/null
  # The processor of a Raspberry Pi 4, which has none of the later extensions. NVMe needs no initramfs in this kernel.
  timeout --foreground "${LIMIT:-2h}" qemu-system-aarch64 -nodefaults -no-user-config -no-reboot -display none -nic none \
    -machine virt -cpu cortex-a72 -accel tcg,tb-size=1024 -m "${MEMORY:-3072}" -serial stdio -device nvme,serial=disks \
    -drive "id=root,file=$WORK/disk,format=raw,if=none,cache=unsafe" -device nvme-ns,drive=root \
    -drive "id=files,file=$WORK/files.disk,format=raw,if=none,cache=unsafe" -device nvme-ns,drive=files \
    -kernel "$WORK/vmlinuz" "${@:3}" \
    -append "$KERNEL_OPTIONS root=/dev/nvme0n1 rootwait console=ttyAMA0 panic=-1 loglevel=2 init=$2 STAGE=$1" \
    </dev/null | tee "$WORK/$1.log" || true
  grep -q "^stage $1 has passed" "$WORK/$1.log" || die "the stage $1 has failed: see $WORK/$1.log"
}

# Unpacks arm64 packages. Their scripts cannot run here.
extract() { mmdebstrap --quiet --mode=root --variant=extract --architectures=arm64 --skip=check/qemu "$@"; }

debian_disk() {
  local root=$WORK/root newer=$WORK/trixie
  rm -rf --one-file-system "$root" "$newer"
  # shellcheck disable=SC2016
  extract --include='?essential' --include="apt,mawk,usr-is-merged,$NODE_PACKAGES" --skip=cleanup/apt/cache \
    --setup-hook='for d in bin sbin lib; do mkdir -p "$1/usr/$d" && ln -s "usr/$d" "$1/$d"; done' \
    --extract-hook="$(kernel_hook arm64)" bookworm "$root"
  mv "$root"/boot/vmlinuz-* "$WORK/vmlinuz"
  # The machine cannot download these two, and Debian 12's are too old.
  extract --include=kubectl,restic trixie "$newer"
  install -D -t "$root/usr/local/bin" "$newer"/usr/bin/{kubectl,restic}
  mkdir "$root/kybern"
  install /dev/stdin "$root/stage" <<'SCRIPT'
#!/bin/sh
[ -e /dev/nvme0n2 ] || mount -t devtmpfs dev /dev
mount -o ro /dev/nvme0n2 /kybern && exec /kybern/arm64-guest.sh "$STAGE"
SCRIPT
  mkfs.ext4 -q -O ^has_journal -d "$root" "$WORK/disk" 8G >/dev/null
  rm -rf --one-file-system "$root" "$newer"
  boot debian /stage
}

installed_disk() {
  local wheel
  # Compiling is what takes longest in an installation, and its result is the same for every processor.
  for wheel in "$FILES"/wheels/*.whl; do "$python" -m zipfile --extract "$wheel" "$FILES/compiled"; done
  "$python" -m compileall -q --invalidation-mode checked-hash "$FILES/compiled"
  find "$FILES/compiled" -type f ! -name '*.pyc' -delete
  find "$FILES/compiled" -type d -empty -delete
  cp --sparse=always "$WORK/debian.disk" "$WORK/disk"
  boot install /sbin/init
}

# Makes $WORK/$1.disk with the function $1_disk, unless it is there and was made from the same $2.
keep() {
  [ ! -e "$WORK/$1.disk" ] || [ "$(cat "$WORK/$1.inputs")" != "$2" ] || return 0
  rm -f "$WORK"/{disk,"$1.disk"}
  "$1_disk"
  echo "$2" >"$WORK/$1.inputs"
  mv "$WORK/disk" "$WORK/$1.disk"
}

say "Debian 12"
keep debian "$NODE_PACKAGES $(declare -f trim_system)"

say "Kybern"
# Debian 12 has glibc 2.36. pip does not take the wheels for older versions unless they are named.
platforms=(--platform=manylinux{2014,_2_{17..36}}_aarch64)
rm -rf "$FILES"/{wheels,compiled}
download_wheels "$FILES/wheels" "${platforms[@]}"
keep installed "$(cat "$WORK/debian.inputs" "$CHECKOUT"/{deploy/install.sh,constraints.txt} "$FILES"/wheels/kybern-* | sha256sum)"

say "the checks"
cp --sparse=always "$WORK/installed.disk" "$WORK/disk"
# With icount, the machine's clock counts instructions while it works, so that no timeout depends on the emulation.
boot check /sbin/init -icount shift=0
say "Kybern works on arm64"
