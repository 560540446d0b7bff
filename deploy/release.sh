#!/usr/bin/env bash
# Builds a release of the checkout's commit: the wheel, the source archive, an offline bundle for this machine's distribution
# and architecture, and their checksums. Changes that are not committed are left out.
#
#   deploy/release.sh [--no-bundle] FOLDER
#
# The same commit gives the same files. A bundle also holds the distribution's packages, so it changes when they do.
set -euo pipefail
# The files' modes go into the archives.
umask 022
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

die() { echo "release.sh: $*" >&2; exit 1; }
bundle=yes
case ${1-} in
-h | --help) sed -n '2,/^set /{/^#/s/^# \{0,1\}//p}' "$0"; exit 0 ;;
--no-bundle) bundle=; shift ;;
esac
[[ $# = 1 && $1 != -* ]] || die "usage: deploy/release.sh [--no-bundle] FOLDER"
[ -z "$(ls -A "$1" 2>/dev/null)" ] || die "$1 is not empty: remove it, or name another folder"
[ -e "$HERE/.git" ] || die "$HERE is not a git checkout, and a release is built from a commit"
[ -z "$(git -C "$HERE" status --porcelain --untracked-files=no)" ] || echo "release.sh: uncommitted changes are left out" >&2

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
source=$scratch/source out=$scratch/out
git init --quiet "$source"
git -C "$source" fetch --quiet --depth 1 "$HERE" HEAD
git -C "$source" -c core.autocrlf=false checkout --quiet FETCH_HEAD
SOURCE_DATE_EPOCH=$(git -C "$source" log -1 --format=%ct)
# A wheel names the version of the tool that has built it. setuptools builds the libraries that have no wheel.
{ cat "$source/constraints.txt"; echo setuptools==84.2.1; } >"$scratch/constraints.txt"
export SOURCE_DATE_EPOCH PIP_CONSTRAINT=$scratch/constraints.txt PIP_BUILD_CONSTRAINT=$scratch/constraints.txt

echo "==> wheel and source archive"
"${PYTHON:-python3}" -m venv "$scratch/venv"
python=$scratch/venv/bin/python
"$python" -c 'import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["build-system"]["requires"], sep="\n")' \
  <"$source/pyproject.toml" >"$scratch/requirements.txt"
"$python" -m pip --quiet --disable-pip-version-check install --requirement "$scratch/requirements.txt"
(cd "$source" && "$python" -B -m hatchling build --directory "$out" >/dev/null)

if [ -n "$bundle" ]; then
  name=$(basename "$out"/*.tar.gz .tar.gz)-offline-$(. /etc/os-release && echo "$ID-$VERSION_CODENAME")-$(uname -m)
  "$source/deploy/bundle.sh" "$scratch/$name" | grep '^==>'
  # Its files are compressed already.
  tar --create --file "$out/$name.tar" --directory "$scratch" --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
    --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX "$name"
fi

sums=$(cd "$out" && LC_ALL=C && sha256sum -- *)
mkdir -p "$1"
mv "$out"/* "$1"
tee "$1/SHA256SUMS" <<<"$sums"
