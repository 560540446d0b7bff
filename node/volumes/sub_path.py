"""subPath: mounts part of a volume without letting links escape it.

Other containers may rename things in the volume at any time. So the part is held open from the check until it is
mounted in the pod's own directory, and the runtime is given that mount.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath

from node.volumes.interface import Mounter, VolumeError

_O_PATH_FLAGS = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC


def pin(volume: Path, sub_path: str, target: Path, mounter: Mounter, *, create: bool = True) -> None:
    """Mount that part of the volume on `target`, in place of whatever was mounted there.

    Raises:
        VolumeError: when it leads out of the volume, or cannot be mounted.
        OSError: when it cannot be opened or created.
    """
    with opened(volume, sub_path, create=create) as source:
        # First, because even a stat of the old mount may hang or fail.
        mounter.unmount_below(target)
        if target.exists():
            (target.rmdir if target.is_dir() else target.unlink)()
        target.parent.mkdir(parents=True, exist_ok=True)
        (target.mkdir if source.is_dir() else target.touch)()
        mounter.bind(source, target)


@contextmanager
def opened(volume: Path, sub_path: str, *, create: bool = True) -> Iterator[Path]:
    """A path that keeps naming that part of the volume, whatever is renamed; `create` makes missing directories.

    Links are followed as long as they end inside the volume.

    Raises:
        VolumeError: when it leads out of the volume.
    """
    relative = PurePosixPath(sub_path)
    if relative.is_absolute() or ".." in relative.parts:
        raise VolumeError(f"subPath {sub_path!r} must be relative and must not contain '..'")
    root = volume.resolve()
    try:
        real = Path(os.path.realpath(root / relative))
    except RecursionError:
        raise VolumeError(f"subPath {sub_path!r} leads through too many links") from None
    if not real.is_relative_to(root):
        raise VolumeError(f"subPath {sub_path!r} leads out of the volume")
    descriptor = os.open(root, _O_PATH_FLAGS)
    try:
        mode = stat.S_IMODE(os.fstat(descriptor).st_mode)
        for part in real.relative_to(root).parts:
            created = False
            try:
                os.lstat(part, dir_fd=descriptor)
            except FileNotFoundError:
                if not create:
                    raise VolumeError(f"subPath {sub_path!r} does not exist, and the volume is read-only") from None
                with suppress(FileExistsError):
                    os.mkdir(part, dir_fd=descriptor)
                    created = True
            parent, descriptor = (
                descriptor,
                os.open(part, _O_PATH_FLAGS | (os.O_DIRECTORY if created else 0), dir_fd=descriptor),
            )
            os.close(parent)
            if stat.S_ISLNK(os.fstat(descriptor).st_mode):
                raise VolumeError(f"subPath {sub_path!r} has a link that loops or has just changed")
            if created:
                # Like the volume itself, so that a pod that may write there may write here.
                Path(f"/proc/self/fd/{descriptor}").chmod(mode)
        yield Path(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)
