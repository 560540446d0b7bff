"""subPath: mounts part of a volume without letting links escape it.

Other containers may rename things in the volume at any time. So the part is held open from the check until it is
mounted in the pod's own directory, and the runtime is given that mount.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path, PurePosixPath

from node.volumes.interface import Mounter, VolumeError

_HELD = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC


def pin(volume: Path, sub_path: str, target: Path, mounter: Mounter) -> None:
    """Mount that part of the volume on `target`, in place of whatever was mounted there.

    Raises:
        VolumeError: when it leads out of the volume, or cannot be mounted.
        OSError: when it cannot be opened or created.
    """
    with opened(volume, sub_path) as source:
        if target.exists():
            mounter.unmount_below(target)
            (target.rmdir if target.is_dir() else target.unlink)()
        target.parent.mkdir(parents=True, exist_ok=True)
        (target.mkdir if source.is_dir() else target.touch)()
        mounter.bind(source, target)


@contextmanager
def opened(volume: Path, sub_path: str) -> Iterator[Path]:
    """A path that keeps naming that part of the volume, whatever is renamed; missing directories are created.

    Links are followed as long as they end inside the volume.

    Raises:
        VolumeError: when it leads out of the volume.
    """
    relative = PurePosixPath(sub_path)
    if relative.is_absolute() or ".." in relative.parts:
        raise VolumeError(f"subPath {sub_path!r} must be relative and must not contain '..'")
    root = volume.resolve()
    real = Path(os.path.realpath(root / relative))
    if not real.is_relative_to(root):
        raise VolumeError(f"subPath {sub_path!r} leads out of the volume")
    with ExitStack() as stack:
        held = os.open(root, _HELD)
        stack.callback(os.close, held)
        mode = stat.S_IMODE(os.fstat(held).st_mode)
        for part in real.relative_to(root).parts:
            made = False
            with suppress(FileExistsError):
                os.mkdir(part, dir_fd=held)
                made = True
            held = os.open(part, _HELD | (os.O_DIRECTORY if made else 0), dir_fd=held)
            stack.callback(os.close, held)
            if stat.S_ISLNK(os.fstat(held).st_mode):
                raise VolumeError(f"subPath {sub_path!r} has a link that loops or has just changed")
            if made:
                # Like the volume itself, so that a pod that may write there may write here.
                Path(f"/proc/self/fd/{held}").chmod(mode)
        yield Path(f"/proc/self/fd/{held}")
