"""A cluster as people have it: of an earlier version, made with that version's own commands."""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from kybern.host.installer import COMMANDS
from tests.lab.machines.hosts import CHECKOUT, ROOT, Host
from tests.lab.machines.packages import build, copy_program, prepare

# The releases, oldest first. Only the last one works together with this version.
RELEASES = ("c6ea0a7", "8ec0250", "240dd752", "603144f2", "fe3da8da", "392f42b6", "526db4c8", "1821643e")
TOO_OLD, LATEST = RELEASES[-2:]


class MissingCommitError(Exception):
    """The repository lacks the commit to upgrade from."""


def missing_commits() -> list[str]:
    """The releases that this checkout's history lacks: all of them in a tarball, or without git."""
    if shutil.which("git") is None:
        return list(RELEASES)
    return [commit for commit in RELEASES if _git("cat-file", "-e", f"{commit}^{{commit}}").returncode != 0]


def _git(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    # Without --git-dir, git would use any repository in which a tarball was unpacked.
    return subprocess.run(["git", f"--git-dir={ROOT}/.git", *arguments], cwd=ROOT, capture_output=True, check=False)


def export(commit: str, folder: Path) -> None:
    """Write the files of a commit into a folder.

    Raises:
        MissingCommitError: when the repository does not have it, as in a shallow clone.
    """
    archive = _git("archive", commit)
    if archive.returncode != 0:
        reason = archive.stderr.decode().strip()
        raise MissingCommitError(f"cannot upgrade from {commit}: {reason}; `git fetch --unshallow` fetches the history")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)


def wheel(commit: str, folder: Path) -> Path:
    """Build a commit's wheel in a folder. Its installer accepts the libraries of the tests' environment."""
    export(commit, folder)
    shutil.copy(ROOT / "constraints.txt", folder)
    project = folder / "pyproject.toml"
    project.write_text(re.sub(r',<[0-9.]+(?=[";])', "", project.read_text()))
    return build(folder)


def install(hosts: Sequence[Host], commit: str) -> None:
    """Put an earlier version on hosts: built and installed once, then copied."""
    first, *others = hosts
    with tempfile.TemporaryDirectory() as scratch:
        source = Path(scratch)
        export(commit, source)
        shutil.copy(build(source), first.root / CHECKOUT)
        for unit in (source / "deploy/systemd").iterdir():
            shutil.copy(unit, first.root / "etc/systemd/system")
    prepare(first)
    first("/opt/kybern/bin/python -m pip --quiet install --no-index --no-deps kybern-*.whl", timeout=600)
    for command in COMMANDS:
        (first.root / "usr/local/bin" / command).symlink_to(f"/opt/kybern/bin/{command}")
    for other in others:
        copy_program(first, other)
