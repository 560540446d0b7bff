#!/usr/bin/env bash
# Installs Kybern on this host: a virtual environment in /opt/kybern, then `kybern install` (programs of the system,
# commands on the PATH, systemd units). Running it again upgrades. Nothing is started here.
#
#   sudo deploy/install.sh [--node] [--runtime RUNTIME] [--dry-run] [SOURCE]
#   sudo deploy/install.sh --repair [--dry-run]
#
#   --node     also what a node needs (a container runtime, iptables, nftables, conntrack, haproxy, wireguard-tools, and the tools of replicated volumes)
#   --runtime  what runs its containers: docker (the default), containerd, or cri for another one that you install
#   --dry-run  show what would be done, and any problems
#   --repair   only rebuild the environment if its Python has changed, and keep the installed version
#   SOURCE     what to install: a folder, a wheel, or git+https://HOST/kybern.git; by default the checkout of this script
#
# For machines without internet access, deploy/bundle.sh makes a folder with this script and everything it installs.
set -euo pipefail
# Every user may run `kybern`, and systemd-networkd reads its settings without being root.
umask 022

PREFIX=${KYBERN_PREFIX:-/opt/kybern}
PREFIX=${PREFIX%/}
UNITS=${KYBERN_UNITS:-/etc/systemd/system}
COMMANDS=${KYBERN_COMMANDS:-/usr/local/bin}
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." 2>/dev/null && pwd)

die() { echo "install.sh: $*" >&2; exit 1; }

options=() source= dry= runtime= repair=
while [ $# -gt 0 ]; do
  case $1 in
  --node) options+=(--node) ;;
  --runtime) [ $# -gt 1 ] || die "--runtime needs a value: docker, containerd or cri"; runtime=$2; shift ;;
  --runtime=*) runtime=${1#*=} ;;
  --dry-run) dry=yes ;;
  --repair) repair=yes ;;
  -h | --help) sed -n '2,/^set /{/^#/s/^# \{0,1\}//p}' "$0"; exit 0 ;;
  -*) die "unknown option $1: there are --node, --runtime, --repair and --dry-run" ;;
  *) [ -z "$source" ] || die "one SOURCE is enough: $source or $1?"; source=$1 ;;
  esac
  shift
done
if [ -n "$runtime" ]; then
  case $runtime in docker | containerd | cri) ;; *) die "--runtime $runtime: must be docker, containerd or cri" ;; esac
  [ ${#options[@]} -gt 0 ] || die "--runtime is for nodes: add --node"
  options+=("--runtime=$runtime")
fi
if [ -n "$repair" ]; then
  [ -z "$source${options[*]}" ] || die "--repair keeps what is installed, so it takes neither a SOURCE nor --node"
  [ -f "$PREFIX/pyvenv.cfg" ] || die "--repair: Kybern is not installed in $PREFIX"
fi

# An environment links to the system's Python, and has its packages in a folder that is named for the minor version.
packages() { "$PREFIX/bin/python" -I -c 'import sysconfig; print(sysconfig.get_path("purelib"))' 2>/dev/null; }
# This links to the old .dist-info folder until a rebuild is on the disk. pip syncs nothing.
rebuilding=$PREFIX/lib/rebuilding
# Prints Kybern's .dist-info folder if only another Python has one. pip writes INSTALLER after the package's files.
stranded() {
  readlink "$rebuilding" || compgen -G "$(packages)/kybern-*.dist-info/INSTALLER" >/dev/null ||
    ls -t "$PREFIX"/lib/python*/site-packages/kybern-*.dist-info/INSTALLER 2>/dev/null | sed -n '1s|/INSTALLER$||p' || true
}
if [ -z "$dry" ] && [ -w "$PREFIX/lib" ] && [ -n "$(stranded)" ]; then
  # kybern-repair.service may be at work too. No other user can open this file, and so none can hold its lock.
  (umask 077 && : >>"$rebuilding.lock")
  exec 8<"$rebuilding.lock"
  flock --nonblock 8 || { echo "==> waiting for another repair"; flock 8; }
fi
# Each start of a daemon gets this far, so nothing above may need room on a disk.
if [ -n "$repair" ] && [ -z "$(stranded)" ]; then
  echo "The Python of $PREFIX has not changed, so nothing was done."
  exit 0
fi

# Debian 13 keeps /tmp in memory, of which a small machine has none to spare for pip's downloads.
[ -n "${TMPDIR-}" ] || [ "$(stat --file-system --format=%T /tmp)" != tmpfs ] || [ ! -w /var/tmp ] || export TMPDIR=/var/tmp
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
if [ -f "$HERE/debs/Packages" ]; then
  # An offline bundle. apt and pip see nothing else, and the machine's own package lists stay untouched.
  system=$(. /etc/os-release && echo "$ID $VERSION_CODENAME $(uname -m)")
  [ "$(cat "$HERE/system")" = "$system" ] || die "this bundle is for $(cat "$HERE/system"), not for $system"
  [ -n "$source" ] || source=$(echo "$HERE"/wheels/kybern-*.whl)
  mkdir -p "$scratch/lists/partial"
  # Neither tool accepts spaces in these paths.
  ln -s "$HERE" "$scratch/bundle"
  echo "deb [trusted=yes] file:$scratch/bundle/debs ./" >"$scratch/sources.list"
  printf '%s "%s";\n' Dir::Etc::SourceList "$scratch/sources.list" Dir::Etc::SourceParts /dev/null \
    Dir::State::Lists "$scratch/lists" APT::Sandbox::User root >"$scratch/apt.conf"
  export APT_CONFIG=$scratch/apt.conf PIP_NO_INDEX=1 PIP_FIND_LINKS=$scratch/bundle/wheels
elif [ -z "$source$repair" ]; then
  [ -f "$HERE/pyproject.toml" ] || die "this script is not in a checkout: name a SOURCE"
  source=$HERE
fi
# pip takes a bare word for the name of a package on PyPI, even if a folder has that name, and runs its code.
if [[ -n $source && $source != */* && $source != *==* ]]; then
  [ -e "$source" ] || die "there is no file or folder $source: name a release's wheel, a checkout or a git URL"
  source=./$source
fi

# The system's Python if the daemons run on it. Ubuntu 22.04's is 3.10, with 3.11 as a separate package.
fits() { "$1" -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))' 2>/dev/null; }
python=${PYTHON:-}
if [ -z "$python" ]; then
  for candidate in python3 python3.14 python3.13 python3.12 python3.11; do
    if fits "$candidate"; then python=$candidate; break; fi
  done
fi
need=()
if [ -z "$python" ]; then python=python3.11 need=(python3.11 python3.11-venv)
elif ! command -v "$python" >/dev/null || ! fits "$python"; then die "needs Python 3.11 to 3.14: set PYTHON"
elif ! "$python" -c 'import ensurepip' 2>/dev/null; then need=("$(basename "$python")-venv"); fi
case $source in git+*) command -v git >/dev/null || need+=(git) ;; esac

if [ -n "$dry" ]; then
  [ ${#need[@]} = 0 ] || echo "would install ${need[*]} with apt-get"
  [ -z "$(stranded)" ] || echo "would rebuild $PREFIX, because its Python has changed"
  [ -z "$repair" ] || exit 0
  echo "would install $source into $PREFIX"
  command -v "$python" >/dev/null || python=python3
  # The checks need only the standard library of Python 3.10, so they run straight from a folder or a wheel.
  export PYTHONPATH=$source:$HERE KYBERN_PREFIX=$PREFIX
  if "$python" -B -c 'import kybern.host.installer' 2>/dev/null; then "$python" -B -m kybern.host.installer "${options[@]}"
  else echo "this machine was not checked: that needs Python 3.10 or later, and a checkout or a wheel"; fi
  exit 0
fi
[ "$(id -u)" = 0 ] || die "needs root: run it with sudo"

# On a new machine, unattended upgrades often hold one of apt's three locks; its own timeout is for only one of them.
# apt's output is left in $errors.
apt() {
  local attempt
  local -x DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 LC_ALL=C
  for attempt in {1..300}; do
    # dpkg gives its reasons on the standard output. An update that reaches no repository succeeds, with warnings.
    if errors=$(apt-get -qq -y "$@" 2>&1 </dev/null); then grep '^W: ' <<<"$errors" >&2 || true; return 0; fi
    if [[ $errors == *"dpkg was interrupted"* ]] && dpkg --configure --pending >/dev/null </dev/null; then continue; fi
    [[ $errors == *"Could not get lock"* ]] || break
    [ "$attempt" != 1 ] || echo "==> waiting for another program that uses apt"
    sleep 3
  done
  tail -n 20 <<<"$errors" >&2
  return 1
}
if [ ${#need[@]} -gt 0 ]; then
  command -v apt-get >/dev/null || die "these are missing, and there is no apt-get here: ${need[*]}"
  echo "==> install ${need[*]} with apt-get"
  # One unreachable repository must not stop the installation.
  apt update || true
  if ! apt install --no-install-recommends "${need[@]}"; then
    case $errors in
    *"Failed to fetch"*) remedy="check this machine's DNS, network and apt sources" ;;
    *"Unable to locate"* | *"no installation candidate"*)
      remedy="\`apt-get update\` must work, on Ubuntu with the universe repository; or set PYTHON to another Python" ;;
    *) remedy="apt's reason is above" ;;
    esac
    fits "$python" || remedy+=". Kybern needs Python 3.11 to 3.14, and this system has $(python3 --version 2>/dev/null || echo none)"
    die "cannot install ${need[*]}: $remedy"
  fi
fi

if [ ! -f "$PREFIX/pyvenv.cfg" ] && [ -n "$(ls -A "$PREFIX" 2>/dev/null)" ]; then
  die "$PREFIX is not empty: KYBERN_PREFIX must name a folder of Kybern's own, since upgrades replace it whole"
fi

pip=("$PREFIX/bin/python" -m pip --quiet --disable-pip-version-check)
# A host of a cluster keeps its version until `kybern upgrade` has seen the new one serve.
kept=$PREFIX.previous

# Prints the tested libraries of the folder of packages $1, each at the version that is installed there. Otherwise a
# rebuild would undo a security fix that was installed with pip.
versions_in() {
  ls "$1" | awk -F '==' '
    function key(name) { gsub(/[-.]/, "_", name); return tolower(name) }
    !tested { if (sub(/\.dist-info$/, "") && split($0, part, "-") == 2) has[key(part[1])] = part[2]; next }
    { print((key($1) in has) ? $1 "==" has[key($1)] : $0) }' - tested=1 "$1/kybern/share/constraints.txt"
}
# Installs the version with the .dist-info folder $1 for today's Python. Kybern is pure Python, so its installed files
# make a wheel. Many of its libraries are compiled, so pip fetches those again.
reinstall() (
  old=${1%/*} info=${1##*/}
  wheel=$scratch/installed/${info%.dist-info}-py3-none-any.whl
  mkdir "$scratch/installed" || exit
  cut -d, -f1 "$1/RECORD" | grep -vE '^\.\./|__pycache__|/INSTALLER$' | sort -u |
    tar -c -C "$old" -T - | tar -x -C "$scratch/installed" || exit
  (cd "$scratch/installed" && "$PREFIX/bin/python" -I -m zipfile --create "$wheel" ./*) || exit
  # An interrupted run may have left this, and pip would take Kybern for installed.
  rm -rf "$(packages)/${info:?}"
  "${pip[@]}" install --constraint "$scratch/versions.txt" "$wheel" || exit
  [ ! -f "$1/direct_url.json" ] || cp "$1/direct_url.json" "$(packages)/$info"
)
# Installs what `kybern install --dns-provider` has added to the folder of packages $1.
reinstall_dns_library() {
  local metadata name names=(dns-lexicon)
  metadata=$(compgen -G "$1/dns_lexicon-*.dist-info/METADATA") || return 0
  for name in $(sed -n 's/^Requires-Dist: \([A-Za-z0-9_.-]*\).*extra ==.*/\1/p' "$metadata" | sort -u); do
    [ -z "$(find "$1" -maxdepth 1 -iname "${name//[-.]/?}-*.dist-info")" ] || names+=("$name")
  done
  "${pip[@]}" install --constraint "$scratch/versions.txt" "${names[@]}" ||
    echo "note: certificates by DNS-01 need \`kybern install --dns-provider NAME\` again"
}

# An interrupted run may have left an environment without pip.
if [ -n "$(stranded)" ] || ! "$PREFIX/bin/python" -c 'import pip' 2>/dev/null; then
  # venv keeps the links that exist, even if they lead nowhere. $python may be one of them.
  python=$("$python" -c 'import sys; print(sys._base_executable)')
  rm -f "$PREFIX"/bin/python{,3,3.*}
  own=$PREFIX/lib/$("$python" -c 'import sys; print("python%d.%d" % sys.version_info[:2])')
  before=$(stranded)
  # Kybern's own Python may still be there under another name. Then new links are enough.
  if [[ -z $before || $before == "$own"/* ]]; then rm -f "$rebuilding"
  # A power cut during the last rebuild may have left empty files.
  elif [ -L "$rebuilding" ]; then rm -rf "$own"
  else ln -s "$before" "$rebuilding"; sync "$PREFIX/lib"; fi
  "$python" -m venv "$PREFIX"
fi
# This comes before an upgrade too, so that its rollback finds a version that starts.
if before=$(readlink "$rebuilding"); then
  echo "==> rebuild $PREFIX for $("$PREFIX/bin/python" --version)"
  # A version that was saved for the old Python does not start either. After the rebuild, no second run gets here.
  rm -rf "$kept/settings" "$kept"
  if [ -f "${before%/*}/kybern/share/constraints.txt" ]; then versions_in "${before%/*}"; fi >"$scratch/versions.txt"
  reinstall_dns_library "${before%/*}"
  if reinstall "$before"; then
    sync --file-system "$PREFIX" || true
    rm "$rebuilding"
    sync "$PREFIX/lib"
    rm -rf "${before%/site-packages/*}"
  elif [ -n "$repair" ]; then
    die "cannot rebuild $PREFIX for the new Python: pip needs PyPI or an offline bundle, and its error is above." \
      "Fix that and run this again, or run a later version's install.sh without --repair"
  else
    rm "$rebuilding"
    echo "note: the installed version cannot be rebuilt for this Python, so there is no rollback to it"
  fi
fi
if [ -n "$repair" ]; then
  "$PREFIX/bin/kybern" install --units "$UNITS" --commands "$COMMANDS" >/dev/null
  echo "Repaired. Daemons that still run on the old Python need a restart."
  exit 0
fi

echo "==> install Kybern and its libraries into $PREFIX"
# A copy, not a link to a checkout: the daemons must not change when the checkout does. Packages are told apart by
# their digest, since a checkout changes without a new version number.
if [[ $source == *.whl && -f $source ]]; then cp "$source" "$scratch"
else "${pip[@]}" wheel --no-deps --wheel-dir "$scratch" "$source"; fi
wheel=$(compgen -G "$scratch/kybern-*.whl") || die "$source is not Kybern"
# Every machine gets the library versions that this package was tested with.
"$PREFIX/bin/python" -m zipfile --extract "$wheel" "$scratch/package"
tested=$scratch/package/kybern/share/constraints.txt
[ ! -f "$tested" ] || export PIP_CONSTRAINT=$tested
digest=$(sha256sum <"$wheel" | cut -d' ' -f1)
# pip records the digest of the URL that it installed from (PEP 610).
installed() { grep -qs "$digest" "$(packages)"/kybern-*.dist-info/direct_url.json; }

# Copies the files that a folder lacks. A rollback puts them back, so a full disk or a power cut must leave no part of one.
save_in() {
  local file
  for file in "${@:2}"; do
    # An upgrade leaves the folders of `systemctl edit` and the links of `systemctl mask` alone.
    if [ ! -f "$file" ] || [ -e "$1/${file##*/}" ]; then continue; fi
    { cp -p "$file" "$kept/saving" && sync "$kept/saving" && mv "$kept/saving" "$1/${file##*/}"; } ||
      die "cannot save $file in $kept for a rollback, so nothing was installed"
  done
}
# The upgrade may come much later, and its rollback must not undo the edits until then. It saves these files itself.
drop_unchanged_settings() {
  local saved
  for saved in "$kept"/settings/*.yaml; do
    if cmp -s "$saved" "/etc/kybern/${saved##*/}"; then rm "$saved"; fi
  done
}
trap 'rm -rf "$scratch"; drop_unchanged_settings' EXIT

if ! installed && [ -e /etc/kybern/cluster.yaml ] && [ -f "$scratch/package/cli/replacing.py" ]; then
  errors=$("$PREFIX/bin/python" -I -c 'import pathlib, sys; sys.path.insert(0, sys.argv[1])
from cli.replacing import refuse_jump; refuse_jump(pathlib.Path(sys.argv[2]))' "$scratch/package" "$PREFIX" 2>&1) ||
    die "${errors##*Error: }"
fi
if ! installed && [ -d "$kept/settings" ] && [ -f "$scratch/package/cli/replacing.py" ]; then
  errors=$("$PREFIX/bin/python" -I -c 'import pathlib, sys; sys.path.insert(0, sys.argv[1])
from cli.replacing import discard_outdated; discard_outdated(pathlib.Path(sys.argv[2]))' "$scratch/package" "$PREFIX" 2>&1) ||
    echo "note: a failed upgrade rolls back to the version in $kept, which may be outdated. Its check failed: ${errors##*$'\n'}"
fi
if ! installed && [ -e /etc/kybern/cluster.yaml ] && [ -x "$PREFIX/bin/kybern" ] && [ -z "$(stranded)" ] && [ ! -d "$kept/settings" ]; then
  rm -rf "$kept" "$PREFIX/settings"
  cp -al "$PREFIX" "$kept"
  mkdir "$kept/settings.new"
  save_in "$kept/settings.new" /etc/kybern/*.yaml "$UNITS"/kybern-*
  # Its error may be about any other program's file.
  sync --file-system "$kept" || true
  mv "$kept/settings.new" "$kept/settings"
fi
[ ! -d "$kept/settings" ] || save_in "$kept/settings" /etc/kybern/*.yaml

installed || "${pip[@]}" install --upgrade "file://$wheel#sha256=$digest"
installed || "${pip[@]}" install --force-reinstall --no-deps "file://$wheel#sha256=$digest"
# While a later upgrade replaces this version, a repair would otherwise bring back the one that could not be rebuilt.
[ -z "$before" ] || rm -rf "${before%/site-packages/*}"
[ ! -f "$HERE/debs/Packages" ] || [ ! -f "$HERE/restic" ] || install "$HERE/restic" "$PREFIX/bin"
"$PREFIX/bin/kybern" install --units "$UNITS" --commands "$COMMANDS" "${options[@]}"
