"""Creates mount points inside read-only volumes, which a runtime cannot do."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kybern.api.syntax.file_names import FileName, below
from node.runtime.interface import Mount
from node.volumes import sub_path
from node.volumes.interface import VolumeError


def make_mount_points(outer: Mount, mounts: Sequence[Mount]) -> None:
    """Create a directory or file in the outer mount's volume for each of a container's mounts below it.

    Raises:
        VolumeError: when one cannot be created.
    """
    for inner in mounts:
        if _place(outer) not in _place(inner).parents:
            continue
        part = _place(inner).relative_to(_place(outer))
        try:
            with sub_path.opened(outer.host_path, str(part.parent)) as folder, suppress(FileExistsError):
                create = Path.mkdir if inner.host_path.is_dir() else Path.touch
                create(below(folder, FileName(part.name)), exist_ok=False)
        except (VolumeError, OSError) as error:
            raise VolumeError(f"cannot create the mount point {inner.container_path}: {error}") from error


def _place(mount: Mount) -> Path:
    return Path(posixpath.normpath("/" + mount.container_path.lstrip("/")))
