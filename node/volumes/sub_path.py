"""subPath: mounts part of a volume without letting links escape it.

Other containers may rename things in the volume at any time. So the part is held open from the check until it is
mounted in the pod's own directory, and the runtime is given that mount.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePosixPath

from kybern import linux
from node.volumes.interface import Mounter, VolumeError

_O_PATH_FLAGS = linux.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
# Each level is held open.
MAX_DEPTH = 300
# As in Linux.
_MAX_LINKS = 40


class MissingError(VolumeError):
    """The part of the volume does not exist, and is not to be created."""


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

    Links are followed as long as they stay inside the volume. The kernel is given one name at a time, in a directory
    that is held open, and follows no link itself. So nothing outside is even looked at.

    Raises:
        VolumeError: when it leads out of the volume.
    """
    relative = PurePosixPath(sub_path)
    if relative.is_absolute() or ".." in relative.parts or "\0" in sub_path:
        raise VolumeError(f"subPath {sub_path!r} must be relative and must not contain '..' or NUL")
    root = volume.resolve()
    # From the volume down to where the walk is.
    held = [os.open(root, _O_PATH_FLAGS)]
    try:
        _walk(held, sub_path, (root, volume), create=create)
        yield Path(f"/proc/self/fd/{held[-1]}")
    finally:
        for descriptor in held:
            os.close(descriptor)


def _walk(held: list[int], sub_path: str, spellings: Sequence[Path], *, create: bool) -> None:
    """Extend `held` down to the subPath. `spellings` are the volume's paths, the real one first."""
    names, links = list(reversed(PurePosixPath(sub_path).parts)), 0
    while names:
        name = names.pop()
        if name == "..":
            if len(held) > 1:
                os.close(held.pop())
            elif spellings[0].name:
                raise VolumeError(f"subPath {sub_path!r} leads out of the volume")
            continue
        if len(held) > MAX_DEPTH:
            raise VolumeError(f"subPath {sub_path[:60]!r} is more than {MAX_DEPTH} directories deep")
        try:
            held.append(os.open(name, _O_PATH_FLAGS, dir_fd=held[-1]))
        except FileNotFoundError:
            if not create:
                raise MissingError(f"subPath {sub_path!r} does not exist, and the volume is read-only") from None
            held.append(_make_directory(name, held[-1], like=held[0]))
        if stat.S_ISLNK(os.fstat(held[-1]).st_mode):
            if (links := links + 1) > _MAX_LINKS:
                raise VolumeError(f"subPath {sub_path!r} leads through too many links")
            target = PurePosixPath(os.readlink("", dir_fd=held[-1]))
            os.close(held.pop())
            if target.is_absolute():
                target = _below(target, spellings, sub_path)
                while len(held) > 1:
                    os.close(held.pop())
            names += reversed(target.parts)


def _below(target: PurePosixPath, spellings: Sequence[Path], sub_path: str) -> PurePosixPath:
    """An absolute link's target, relative to the volume. Pure."""
    for volume in spellings:
        if target.is_relative_to(volume):
            return target.relative_to(volume)
    raise VolumeError(f"subPath {sub_path!r} leads out of the volume")


def _make_directory(name: str, parent: int, *, like: int) -> int:
    try:
        os.mkdir(name, dir_fd=parent)
    except FileExistsError:
        return os.open(name, _O_PATH_FLAGS, dir_fd=parent)
    descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)
    try:
        # Like the volume itself, so that a pod that may write there may write here.
        os.fchmod(descriptor, stat.S_IMODE(os.fstat(like).st_mode))
    except OSError:
        os.close(descriptor)
        raise
    return descriptor
