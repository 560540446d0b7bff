"""A minimal Debian 12 for hosts without internet, with all that its upgrade to Debian 13 downloads."""

from __future__ import annotations

import hashlib
import subprocess
from pathlib import Path

from kybern.host.installer import CONTAINERD, HostFacts, missing_packages
from kybern.host.restic import ensure_restic
from lab.paths import kybern_home
from tests.lab.machines.fresh import INSTALLED, download
from tests.lab.machines.hosts import ROOT

# What pip finds on the hosts, for the Pythons of both releases.
WHEELS = "srv/wheels"
# A host's /etc/apt/sources.list names the folder of its release, so it is edited as a real one is.
_MIRROR = """
cd "$1"; mkdir -p srv/mirror/{bookworm,trixie/partial} srv/apt/lists/partial
echo 'deb http://deb.debian.org/debian trixie main' >srv/apt/sources.list
apt=(apt-get -qq -o "Dir::Etc::SourceList=$1/srv/apt/sources.list" -o Dir::Etc::SourceParts=/dev/null
  -o "Dir::State=$1/srv/apt" -o "Dir::State::Status=$1/var/lib/dpkg/status" -o "Dir::Cache=$1/srv/apt"
  -o "Dir::Cache::Archives=$1/srv/mirror/trixie" -o APT::Sandbox::User=root)
"${apt[@]}" update; "${apt[@]}" --download-only --no-install-recommends full-upgrade; rm -r srv/apt
for suite in bookworm trixie; do (cd srv/mirror/$suite; dpkg-scanpackages . >Packages 2>/dev/null); done
echo 'deb [trusted=yes] file:/srv/mirror/bookworm ./' >etc/apt/sources.list
"""


def system() -> Path:
    """The system's folder, which is kept for the next run."""
    digest = hashlib.sha256((ROOT / "constraints.txt").read_bytes()).hexdigest()[:8]
    root = kybern_home() / "systems" / f"two-debians-{digest}"
    if not root.exists():
        partly = root.with_suffix(".new")
        subprocess.run(["rm", "-rf", "--one-file-system", partly], check=True)
        partly.mkdir(parents=True)
        host = HostFacts(runtime=CONTAINERD, programs=frozenset({"busybox"}), apparmor=True, wireguard=False)
        included = ",".join([INSTALLED, "python3-venv", "curl", *missing_packages(host, node=True)])
        subprocess.run(
            ["mmdebstrap", "--quiet", "--variant=apt", f"--include={included}", "bookworm", partly], check=True
        )
        subprocess.run(["bash", "-ec", _MIRROR, "bash", partly], check=True)
        ensure_restic(partly / "usr/local/bin")
        for version in ("3.11", "3.13"):
            download(version, partly / WHEELS)
        (partly / "etc/pip.conf").write_text(f"[global]\nno-index = yes\nfind-links = /{WHEELS}\n")
        partly.rename(root)
    return root
