"""Kybern's version: the release number and, after a `+`, the commit that this copy was built from.

The only place that states the release. It uses only the standard library, since the build runs it too (hatch_build.py).
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import subprocess
from pathlib import Path

RELEASE = "0.2.0"
# In a wheel, next to this module.
BUILD_FILE = "BUILD"
_PACKAGES = ("kybern", "store", "master", "node", "lab")


@functools.cache
def version() -> str:
    """Such as `0.2.0+g1a2b3c4d5e`; see `build_of`."""
    package = Path(__file__).parent
    stamp = package / BUILD_FILE
    return f"{RELEASE}+{stamp.read_text(encoding='ascii').strip() if stamp.exists() else build_of(package.parent)}"


def git_version(kubernetes: str) -> str:
    """The version as Kubernetes' components report theirs, such as `v1.37.0+kybern.0.2.0.g1a2b3c4d5e`."""
    return f"v{kubernetes}+kybern.{version().replace('+', '.')}"


def from_git_version(text: str) -> str:
    """Kybern's version in what a master or a node reports; all of the text if that is no Kybern."""
    _, is_kybern, rest = text.partition("+kybern")
    parts = rest.removeprefix(".").split(".", 3)
    return "+".join([".".join(parts[:3]), *parts[3:]]) if is_kybern else text


def build_of(checkout: Path) -> str:
    """`gCOMMIT`; with uncommitted changes `gCOMMIT.dirty`; for sources without git, `src.DIGEST`."""
    # Otherwise git would describe a repository that merely contains the folder.
    if (checkout / ".git").exists():
        command = ["git", "-C", str(checkout), "describe", "--always", "--exclude=*", "--abbrev=10", "--dirty=.dirty"]
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            return "g" + subprocess.run(command, capture_output=True, text=True, check=True, timeout=10).stdout.strip()
    digest = hashlib.sha256()
    for path in sorted(path for package in _PACKAGES for path in (checkout / package).rglob("*.py")):
        if not path.is_relative_to(checkout / "kybern" / "pb"):
            digest.update(path.read_bytes())
    return f"src.{digest.hexdigest()[:10]}"
