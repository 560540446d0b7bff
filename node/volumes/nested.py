"""Mount points inside read-only volumes. A runtime cannot create them, so they have to be there before."""

from __future__ import annotations

import posixpath
from pathlib import Path, PurePosixPath

from kybern.api.types import Pod


def make_mount_points(pod: Pod, volume: str, root: Path) -> None:
    """Create in `root` a directory for each mount that a container has below its mount of the volume.

    Raises:
        OSError: when one cannot be created.
    """
    for container in (*pod.spec.init_containers, *pod.spec.containers):
        mounts = {PurePosixPath(posixpath.normpath("/" + m.mount_path.lstrip("/"))): m for m in container.volume_mounts}
        for path in mounts:
            outer = next((parent for parent in path.parents if parent in mounts), None)
            if outer is None or mounts[outer].name != volume or mounts[outer].sub_path or mounts[outer].sub_path_expr:
                continue
            inside = root / path.relative_to(outer)
            if not inside.exists():
                inside.mkdir(parents=True)
