"""Downloads packages of any Debian suite.

apt checks Debian's signatures. It gets sources and lists of its own, so this machine's packages stay as they are.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

_MIRROR = "http://deb.debian.org/debian"
_KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def apt_options(suite: str, architecture: str, work: Path) -> list[str]:
    """Fetch a suite's lists into the empty folder `work`, and return the options with which apt's programs use them.

    For these, no package is installed. Raises CalledProcessError.
    """
    (work / "lists/partial").mkdir(parents=True)
    (work / "archives/partial").mkdir(parents=True)
    (work / "sources.list").write_text(f"deb [signed-by={_KEYRING} target=Packages] {_MIRROR} {suite} main\n")
    settings = {
        "APT::Architecture": architecture,
        "APT::Architectures": architecture,
        "APT::Sandbox::User": "root",
        "Dir::Cache": work,
        "Dir::Cache::pkgcache": "pkgcache.bin",
        "Dir::Etc::SourceList": work / "sources.list",
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State::Lists": work / "lists",
        "Dir::State::status": "/dev/null",
    }
    options = [f"--option={name}={value}" for name, value in settings.items()]
    subprocess.run(["apt-get", *options, "-qq", "--error-on=any", "update"], check=True)
    return options
