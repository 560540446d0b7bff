#!/usr/bin/env bash
# Stops Kybern on this host, ends its pods, and removes what install.sh put there. Configuration (/etc/kybern) and data
# (/var/lib/kybern) stay unless you add --purge.
#
#   sudo deploy/uninstall.sh [--purge]
set -euo pipefail

PREFIX=${KYBERN_PREFIX:-/opt/kybern}
UNITS=${KYBERN_UNITS:-/etc/systemd/system}
COMMANDS=${KYBERN_COMMANDS:-/usr/local/bin}

die() { echo "uninstall.sh: $*" >&2; exit 1; }
case ${1-} in '' | --purge) ;; *) die "unknown option $1: there is --purge" ;; esac
[ "$(id -u)" = 0 ] || die "needs root: run it with sudo"

if [ -x "$PREFIX/bin/kybern" ]; then
  keep=--keep-data
  [ "${1-}" != --purge ] || keep=
  "$PREFIX/bin/kybern" reset --yes $keep || die "something is left (see above); nothing was uninstalled"
fi
rm -f "$UNITS"/kybern-{store,master,node,renew}.service "$UNITS/kybern-renew.timer"
rm -f /etc/systemd/networkd.conf.d/kybern.conf /etc/systemd/network/05-kybern.network /var/lib/systemd/timers/stamp-kybern-renew.timer
rm -f /etc/needrestart/conf.d/kybern.conf
for command in kybern kybern-store kybern-master kybern-node; do
  [ ! -L "$COMMANDS/$command" ] || rm -f "$COMMANDS/$command"
done
# systemd does not run in images and containers.
[ ! -d /run/systemd/system ] || systemctl daemon-reload
rm -rf "$PREFIX" "$PREFIX.previous"
if [ "${1-}" = --purge ]; then
  rm -rf /etc/kybern /var/lib/kybern
  echo "Removed, with configuration and data. Docker and its settings stay."
else
  echo "Removed. /etc/kybern and /var/lib/kybern are still there; --purge removes them too."
fi
