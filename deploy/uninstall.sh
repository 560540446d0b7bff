#!/usr/bin/env bash
# Stops Kybern on this host, ends its pods, and removes what install.sh put there. Configuration (/etc/kybern) and data
# (/var/lib/kybern) stay unless you add --purge.
#
#   sudo deploy/uninstall.sh [--purge]
set -euo pipefail

PREFIX=${KYBERN_PREFIX:-/opt/kybern}
UNITS=${KYBERN_UNITS:-/etc/systemd/system}
COMMANDS=${KYBERN_COMMANDS:-/usr/local/bin}
TRASH=/var/lib/kybern/volumes/.trash

die() { echo "uninstall.sh: $*" >&2; exit 1; }
case ${1-} in '' | --purge) ;; *) die "unknown option $1: there is --purge" ;; esac
[ "$(id -u)" = 0 ] || die "needs root: run it with sudo"

if [ -x "$PREFIX/bin/kybern" ]; then
  "$PREFIX/bin/kybern" --version >/dev/null 2>&1 ||
    die "Kybern does not start, so it cannot end its pods. After a change of Python, run \`install.sh --repair\` first"
  keep=--keep-data
  [ "${1-}" != --purge ] || keep=
  "$PREFIX/bin/kybern" reset --yes $keep || die "something is left (see above); nothing was uninstalled"
  # Only an installer that can take its change back leaves this file.
  [ ! -e /etc/docker/.kybern-live-restore ] || "$PREFIX/bin/python" -P -m kybern.host.docker_settings /etc/docker/daemon.json
elif [ "${1-}" = --purge ] && [ -n "$(ls -A /etc/kybern /var/lib/kybern 2>/dev/null | grep -v '^/.*:$')" ]; then
  [ ! -d $TRASH ] || echo "$TRASH may hold the last copy of a volume." >&2
  die "only the program can tell its files in /etc/kybern and /var/lib/kybern from yours: install it again, or remove them by hand"
fi
rm -f "$UNITS"/kybern-{store,master,node,renew,repair,address@,reboot@}.service "$UNITS"/kybern-{renew.timer,{address,reboot}.socket}
rm -f /etc/systemd/networkd.conf.d/kybern.conf /etc/systemd/network/05-kybern.network /var/lib/systemd/timers/stamp-kybern-renew.timer
rm -f /etc/needrestart/conf.d/kybern.conf
rm -rf /var/cache/kybern-master
for command in kybern kybern-store kybern-master kybern-node; do
  [ ! -L "$COMMANDS/$command" ] || rm -f "$COMMANDS/$command"
done
# systemd does not run in images and containers.
[ ! -d /run/systemd/system ] || systemctl daemon-reload
for folder in "$PREFIX" "$PREFIX.previous"; do
  # KYBERN_PREFIX may name a folder that holds other things, such as /usr/local.
  if [ -f "$folder/pyvenv.cfg" ] && ! ls -A "$folder" | grep -qvxE 'bin|include|lib|lib64|share|pyvenv\.cfg|pip\.conf|\.gitignore|settings(\.new)?'; then
    rm -rf --one-file-system "$folder"
  elif [ -e "$folder" ]; then
    echo "$folder stays: it holds more than Kybern's virtual environment."
  fi
done
if [ "${1-}" = --purge ] || [ ! -e /etc/kybern/cluster.yaml ]; then
  # `kybern reset` has removed Kybern's own files, and named what else is in these folders.
  rm -f "$UNITS/kybern-master.service.d/kybern-audit.conf"
  rmdir /etc/kybern /var/lib/kybern "$UNITS/kybern-master.service.d" 2>/dev/null || true
fi
if [ "${1-}" = --purge ] || [[ ! -e /etc/kybern && ! -e /var/lib/kybern ]]; then
  echo "Removed, with its configuration and data. Files that Kybern did not create stay, and so does Docker."
  [ ! -d $TRASH ] || echo "$TRASH stays too, because it may hold the last copy of a volume. Delete it if you do not need it."
else
  echo "Removed. /etc/kybern and /var/lib/kybern are still there; --purge removes them too."
fi
