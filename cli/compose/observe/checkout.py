"""Asks git which version of a project is being deployed, and whether it is the project that was deployed before.

A deploy stores its commit and its `Origin` (the computer, the folder and the git remotes) in the project's list of
deploys. `verbs/namesakes.py` compares the last origin with its own, to notice another project that has the same name.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
from pathlib import Path

from kybern.api.records.compose.deploys import Deploy, Origin

_COMMIT = re.compile(r"[0-9a-f]{7,64}")
# The host and the path of https://user:token@host/path.git, ssh://git@host:22/path, and git@host:path.
_REMOTE = re.compile(r"(?:\w[\w+]*://)?(?:[^/]*@)?(?P<host>[\w.-]+)(?::\d+(?=/))?[:/]/*(?P<path>[^?#]+?)(?:\.git)?/*")
_MAX_REMOTES = 5


def commit_of(folder: Path) -> str:
    """Return the folder's git commit, with `-dirty` if tracked files are changed, or "" if git fails. Blocks."""
    # With every tag excluded, the description is the commit's own name.
    return _git(folder, "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*") or ""


def origin_of(folder: Path) -> Origin:
    """Return the computer, the folder and the git remotes from which a project is deployed. Blocks."""
    inner = _git(folder, "rev-parse", "--show-prefix")
    lines = _git(folder, "config", "--get-regexp", r"^remote\..*\.url$") if inner is not None else None
    remotes = filter(None, (repository_name(line.partition(" ")[2]) for line in (lines or "").splitlines()))
    return Origin(socket.gethostname(), str(folder), tuple(sorted(set(remotes)))[:_MAX_REMOTES], inner)


def repository_name(url: str) -> str:
    """Return a remote's host and path, which are the same over SSH and HTTPS, and hold no password. Pure.

    A repository on this computer has only a path.
    """
    if (path := url.removeprefix("file://")).startswith("/"):
        return os.path.normpath(path).removesuffix("/.git")
    match = _REMOTE.fullmatch(url) if ":" in url else None
    return f"{match['host']}/{match['path']}".lower() if match else ""


def is_elsewhere(folder: Path, own: Origin, last: Deploy) -> bool:
    """Return whether the `last` deploy came from another place than `own`. Blocks.

    Another clone of the same repository counts as the same place.
    """
    if (other := last.origin) is None:
        return False
    is_same_folder = os.path.normpath(own.folder) == os.path.normpath(other.folder)
    if own.inner_path is None or other.inner_path is None:
        # Without git, a CI job that gets a new machine for each run has only its folder in common with the last run.
        return not is_same_folder
    if own.inner_path != other.inner_path:
        return True
    # Two CI jobs may check different repositories out into one folder.
    if set(own.remotes) & _repositories(other) or set(other.remotes) & _repositories(own):
        return False
    if is_same_folder and not (own.remotes and other.remotes):
        return False
    commit = _COMMIT.match(last.commit)
    return commit is None or _git(folder, "cat-file", "-e", f"{commit[0]}^{{commit}}") is None


def _repositories(origin: Origin) -> set[str]:
    """Return the names under which other clones may know a checkout's repository."""
    root = f"{origin.folder}/".removesuffix(origin.inner_path or "").rstrip("/")
    return {*origin.remotes, root}


def _git(folder: Path, *words: str) -> str | None:
    """Return what git prints, or None if it fails."""
    command = ["git", "-c", "core.fsmonitor=", *words]
    try:
        done = subprocess.run(command, cwd=folder, capture_output=True, check=False, timeout=10)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return None if done.returncode else done.stdout.decode(errors="replace").strip()
