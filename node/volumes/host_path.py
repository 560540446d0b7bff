"""Checks and creates hostPath volumes."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from node.volumes.interface import VolumeError

_TYPES: Mapping[str, tuple[Callable[[int], bool], str]] = {
    "Directory": (stat.S_ISDIR, "a directory"),
    "File": (stat.S_ISREG, "a file"),
    "Socket": (stat.S_ISSOCK, "a socket"),
    "CharDevice": (stat.S_ISCHR, "a character device"),
    "BlockDevice": (stat.S_ISBLK, "a block device"),
}


def check_path(path: Path) -> None:
    """Raise VolumeError unless a host path is absolute and free of `..`."""
    if not path.is_absolute() or ".." in path.parts:
        raise VolumeError(f"hostPath {str(path)!r} must be absolute and must not contain '..'")


def responds(path: Path) -> bool:
    """Return True once the path's file system has answered, if only with an error; stat may come from a cache."""
    with suppress(OSError):
        os.statvfs(path)
    return True


def prepare(path: Path, kind: str) -> Path:
    """Check a host path against the volume's type, and create it if the type asks for that.

    Raises:
        VolumeError: when the path is missing or of another type.
    """
    check_path(path)
    if kind == "":
        # CRI runtimes create what is missing, and manifests rely on it; Docker would refuse the mount.
        if not os.path.lexists(path):
            path.mkdir(0o755, parents=True, exist_ok=True)
        return path
    if kind == "DirectoryOrCreate":
        if not path.exists():
            path.mkdir(parents=True)
            path.chmod(0o755)
        kind = "Directory"
    elif kind == "FileOrCreate":
        if not path.exists():
            path.touch(0o644)
        kind = "File"
    if kind not in _TYPES:
        raise VolumeError(f"hostPath type {kind!r} is not known")
    fits, name = _TYPES[kind]
    try:
        mode = path.stat().st_mode
    except OSError as error:
        raise VolumeError(f"hostPath type check failed: {path} is not {name}: {error.strerror}") from error
    if not fits(mode):
        raise VolumeError(f"hostPath type check failed: {path} is not {name}")
    return path
