"""Kybern's version: the release number and, after a `+`, the commit that this copy was built from.

The only place that states the release. It uses only the standard library, since the build runs it too (hatch_build.py).
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import re
import subprocess
import time
from pathlib import Path

RELEASE = "0.7.0"
# The oldest release with which this one works together, and from which it upgrades.
PREVIOUS_RELEASE = "0.6.0"
PREVIOUS_COMMIT = "1821643e"
# In a wheel, next to this module. In a source archive, at its top.
BUILD_FILE = "BUILD"
_PACKAGES = ("kybern", "store", "master", "node", "cli", "lab")
# Changes to other files, such as examples and docs, leave the program as it is.
_PROGRAM = (*_PACKAGES, "proto", "deploy", "constraints.txt", "pyproject.toml", "hatch_build.py")


@functools.cache
def version() -> str:
    """Such as `0.7.0+g1a2b3c4d5e.20260131180000`; see `build_of`."""
    package = Path(__file__).parent
    stamp = package / BUILD_FILE
    return f"{RELEASE}+{stamp.read_text(encoding='ascii').strip() if stamp.exists() else build_of(package.parent)}"


def git_version(kubernetes: str) -> str:
    """The version as Kubernetes' components report theirs, such as `v1.37.0+kybern.0.7.0.g1a2b3c4d5e`."""
    return f"v{kubernetes}+kybern.{version().replace('+', '.')}"


def from_git_version(text: str) -> str:
    """Kybern's version in what a master or a node reports; all of the text if that is no Kybern."""
    _, is_kybern, rest = text.partition("+kybern")
    parts = rest.removeprefix(".").split(".", 3)
    return "+".join([".".join(parts[:3]), *parts[3:]]) if is_kybern else text


def may_be_older(candidate: str, installed: str) -> bool:
    """Whether installing the version `candidate` over `installed` may be a downgrade.

    Builds of one release are ordered by the time of their commit. A build without a time comes before all that have
    one, because earlier versions recorded none. Two builds without a time have no order, and the result is False.
    """
    if candidate.removesuffix(".dirty") == installed.removesuffix(".dirty"):
        return False
    new, old = _position(candidate), _position(installed)
    # A rebase gives several commits the same time.
    return new < old or (new == old and bool(old[1]))


def is_too_old(other: str) -> bool:
    """Whether a version is from before `PREVIOUS_RELEASE`. False for a text that is no version."""
    return bool(re.match(r"\d+\.\d+\.\d+", other)) and _position(other)[0] < _position(PREVIOUS_RELEASE)[0]


def _position(text: str) -> tuple[list[int], str]:
    """The numbers of the release, and the time of the commit if the version has it."""
    release, _, build = text.partition("+")
    return [int(number) for number in re.findall(r"\d+", release)], "".join(re.findall(r"\.(\d{14})\b", build))


def build_of(checkout: Path) -> str:
    """The part of the version after the `+`.

    It is `gCOMMIT.TIME` with the commit's time in UTC, followed by `.dirty` if the program has uncommitted changes.
    A source archive says which commit it is. For other sources without git, and an edited archive, it is `src.DIGEST`.
    """

    def git(*arguments: str) -> str:
        command = ["git", "--no-optional-locks", "-C", str(checkout), *arguments]
        # With a timeout, a busy machine would give the same sources a second name.
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    # Otherwise git would describe a repository that merely contains the folder.
    if (checkout / ".git").exists():
        with contextlib.suppress(OSError, ValueError, subprocess.SubprocessError):
            seconds, commit = git("rev-list", "--timestamp", "--max-count=1", "HEAD").split()
            build = f"g{commit[:10]}.{time.strftime('%Y%m%d%H%M%S', time.gmtime(int(seconds)))}"
            return f"{build}.dirty" if git("status", "--porcelain", "--untracked-files=no", "--", *_PROGRAM) else build
    digest = _digest(checkout)
    with contextlib.suppress(OSError, ValueError):
        build, archived = (checkout / BUILD_FILE).read_text(encoding="ascii").split()
        if archived == digest:
            return build
    return f"src.{digest}"


def archive_stamp(checkout: Path) -> str:
    """The text of `BUILD_FILE` for a source archive of the checkout."""
    return f"{build_of(checkout)} {_digest(checkout)}\n"


def _digest(checkout: Path) -> str:
    digest = hashlib.sha256()
    for path in sorted(path for package in _PACKAGES for path in (checkout / package).rglob("*.py")):
        if not path.is_relative_to(checkout / "kybern" / "pb"):
            digest.update(path.read_bytes())
    return digest.hexdigest()[:10]
