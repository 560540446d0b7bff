#!/usr/bin/env bash
# Installs Kybern on this host: a virtual environment in /opt/kybern, then `kybern install` (programs of the system,
# commands on the PATH, systemd units). Running it again upgrades. Nothing is started here.
#
#   sudo deploy/install.sh [--node] [--runtime RUNTIME] [--dry-run] [SOURCE]
#
#   --node     also what a node needs (a container runtime, iptables, nftables, conntrack)
#   --runtime  what runs its containers: docker (the default), containerd, or cri for another one that you install
#   --dry-run  show what would be done, and any problems
#   SOURCE     what to install: a folder, a wheel, or git+https://HOST/kybern.git; by default the checkout of this script
#
# For hosts without internet, PIP_FIND_LINKS and PIP_NO_INDEX=1 name a folder of wheels (`pip wheel -w FOLDER SOURCE`).
set -euo pipefail
# Every user may run `kybern`, and systemd-networkd reads its settings without being root.
umask 022

PREFIX=${KYBERN_PREFIX:-/opt/kybern}
UNITS=${KYBERN_UNITS:-/etc/systemd/system}
COMMANDS=${KYBERN_COMMANDS:-/usr/local/bin}
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." 2>/dev/null && pwd)

die() { echo "install.sh: $*" >&2; exit 1; }

options=() source= dry= runtime=
while [ $# -gt 0 ]; do
  case $1 in
  --node) options+=(--node) ;;
  --runtime) [ $# -gt 1 ] || die "--runtime needs a value: docker, containerd or cri"; runtime=$2; shift ;;
  --runtime=*) runtime=${1#*=} ;;
  --dry-run) dry=yes ;;
  -h | --help) sed -n '2,/^set /{/^#/s/^# \{0,1\}//p}' "$0"; exit 0 ;;
  -*) die "unknown option $1: there are --node, --runtime and --dry-run" ;;
  *) [ -z "$source" ] || die "one SOURCE is enough: $source or $1?"; source=$1 ;;
  esac
  shift
done
if [ -n "$runtime" ]; then
  case $runtime in docker | containerd | cri) ;; *) die "--runtime $runtime: must be docker, containerd or cri" ;; esac
  [ ${#options[@]} -gt 0 ] || die "--runtime is for nodes: add --node"
  options+=("--runtime=$runtime")
fi
if [ -z "$source" ]; then
  [ -f "$HERE/pyproject.toml" ] || die "this script is not in a checkout: name a SOURCE"
  source=$HERE
fi

# The newest Python that fits: Ubuntu 22.04 has 3.11 beside its own 3.10.
fits() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; }
python=${PYTHON:-}
if [ -z "$python" ]; then
  for candidate in python3 python3.14 python3.13 python3.12 python3.11; do
    if fits "$candidate"; then python=$candidate; break; fi
  done
fi
need=()
if [ -z "$python" ]; then python=python3.11 need=(python3.11 python3.11-venv)
elif ! command -v "$python" >/dev/null || ! fits "$python"; then die "needs Python 3.11 or later: set PYTHON"
elif ! "$python" -c 'import ensurepip' 2>/dev/null; then need=("$(basename "$python")-venv"); fi
case $source in git+*) command -v git >/dev/null || need+=(git) ;; esac

if [ -n "$dry" ]; then
  [ ${#need[@]} = 0 ] || echo "would install ${need[*]} with apt-get"
  echo "would install $source into $PREFIX"
  if [ -f "$HERE/kybern/cli/machine.py" ] && fits "$python"; then
    KYBERN_PREFIX=$PREFIX "$python" "$HERE/kybern/cli/machine.py" "${options[@]}"
  fi
  exit 0
fi
[ "$(id -u)" = 0 ] || die "needs root: run it with sudo"

if [ ${#need[@]} -gt 0 ]; then
  command -v apt-get >/dev/null || die "these are missing, and there is no apt-get here: ${need[*]}"
  echo "==> installing ${need[*]}"
  apt-get -qq update
  DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 install --no-install-recommends \
    "${need[@]}" >/dev/null
fi

# A host of a cluster keeps its version until `kybern upgrade` has seen the new one serve.
kept=$PREFIX.previous
if [ -e /etc/kybern/cluster.yaml ] && [ -x "$PREFIX/bin/kybern" ] && [ ! -d "$kept/settings" ]; then
  rm -rf "$kept"
  cp -al "$PREFIX" "$kept"
  mkdir "$kept/settings.new"
  cp -p /etc/kybern/*.yaml "$UNITS"/kybern-* "$kept/settings.new" 2>/dev/null || true
  mv "$kept/settings.new" "$kept/settings"
fi

echo "==> $PREFIX"
[ -x "$PREFIX/bin/python" ] || "$python" -m venv "$PREFIX"
if [ -f "$HERE/constraints.txt" ]; then
  export PIP_CONSTRAINT=$HERE/constraints.txt PIP_BUILD_CONSTRAINT=$HERE/constraints.txt
fi
# A copy, not a link to a checkout: the daemons must not change when the checkout does. Packages are told apart by
# their digest, since a checkout changes without a new version number.
wheels=$(mktemp -d)
trap 'rm -rf "$wheels"' EXIT
pip=("$PREFIX/bin/python" -m pip --quiet --disable-pip-version-check)
if [[ $source == *.whl && -f $source ]]; then cp "$source" "$wheels"
else "${pip[@]}" wheel --no-deps --wheel-dir "$wheels" "$source"; fi
wheel=$(compgen -G "$wheels/kybern-*.whl") || die "$source is not Kybern"
digest=$(sha256sum <"$wheel" | cut -d' ' -f1)
# pip records the digest of the URL that it installed from (PEP 610).
installed() { grep -qs "$digest" "$PREFIX"/lib/python*/site-packages/kybern-*.dist-info/direct_url.json; }
installed || "${pip[@]}" install --upgrade "file://$wheel#sha256=$digest"
installed || "${pip[@]}" install --force-reinstall --no-deps "file://$wheel#sha256=$digest"
"$PREFIX/bin/kybern" install --units "$UNITS" --commands "$COMMANDS" "${options[@]}"
