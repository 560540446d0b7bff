"""Keeps a program that walks a directory by path inside it, whatever containers do there meanwhile.

The program runs in a mount namespace where the directory is bound on itself with `nosymfollow` and `nodev`, and without
what is mounted below it. So the kernel lets no path that begins in the directory end outside. Needs Linux 5.10.
"""

from __future__ import annotations

import ctypes
import errno
import os
import stat
import weakref
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from kybern import linux
from kybern.backups.errors import BackupError

_CLONE_NEWNS = 0x20000
_MS_RDONLY = 1
_MS_NOSUID = 2
_MS_NODEV = 4
_MS_NOEXEC = 8
_MS_REMOUNT = 32
_MS_NOSYMFOLLOW = 256
_MS_BIND = 1 << 12
_MS_REC = 1 << 14
_MS_PRIVATE = 1 << 18
_MS_SLAVE = 1 << 19
_ST_NOSYMFOLLOW = 0x2000


class ConfinementError(BackupError):
    """The kernel cannot confine to a directory, or does not allow it."""


class Confinement:
    """A directory, by its real path, with descriptors of the namespace and of the directory as it is mounted there."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._finalizers: list[Callable[[], object]] = []
        self.namespace = self._open(Path("/proc/thread-self/ns/mnt"), os.O_RDONLY)
        self.directory = self._open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)

    def _open(self, path: Path, flags: int) -> int:
        descriptor = os.open(path, flags)
        # A caller that is cancelled never gets this object, and a namespace that leaks keeps disks busy.
        self._finalizers.append(weakref.finalize(self, os.close, descriptor))
        return descriptor

    def close(self) -> None:
        """The namespace ends with its last process."""
        for finalizer in self._finalizers:
            finalizer()

    @property
    def wrapper(self) -> tuple[str, ...]:
        """What goes before a command. The process must inherit `namespace`."""
        return ("nsenter", f"--mount=/proc/self/fd/{self.namespace}", "--")

    def has(self, path: Path) -> bool:
        """Whether a path names something in the directory. Blocks."""
        if not path.is_relative_to(self.path) or ".." in path.parts:
            return False
        try:
            os.lstat(path.relative_to(self.path), dir_fd=self.directory)
        except (OSError, ValueError):
            return False
        return True


def confine(
    path: Path, *, writable: bool = False, source: Path | None = None, borrowed: Collection[str] = ()
) -> Confinement:
    """Confine to a directory. The links in its own path are the administrator's, and are followed. Blocks.

    With `source`, the namespace has that directory at the path. The `borrowed` files, which are given by relative
    paths, are still those of the path itself. `source` must have a file in the place of each.

    Raises:
        ConfinementError: when the kernel cannot do it, or does not allow it.
    """
    try:
        # unshare(2) moves only the calling thread, so this one must do nothing else afterwards.
        with ThreadPoolExecutor(1, thread_name_prefix="confine") as thread:
            return thread.submit(_create, path.resolve(), writable, source, borrowed).result()
    except OSError as error:
        raise ConfinementError(f"cannot confine to {path} with a mount namespace: {error.strerror}") from error


def _create(path: Path, writable: bool, source: Path | None, borrowed: Collection[str]) -> Confinement:
    libc = ctypes.CDLL(None, use_errno=True)

    def check(result: int) -> None:
        if result != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    def mount(origin: Path | None, target: Path, flags: int) -> None:
        check(libc.mount(origin and os.fsencode(origin), os.fsencode(target), None, ctypes.c_ulong(flags), None))

    def cover_with(origin: Path) -> None:
        mount(origin, path, _MS_BIND)
        mount(None, path, _MS_PRIVATE)
        limits = _MS_NOSYMFOLLOW | _MS_NODEV | _MS_NOSUID | _MS_NOEXEC | (0 if writable else _MS_RDONLY)
        mount(None, path, _MS_REMOUNT | _MS_BIND | limits)
        # Older kernels accept the flag and ignore it.
        if not os.statvfs(path).f_flag & _ST_NOSYMFOLLOW:
            raise ConfinementError(f"cannot confine to {path}: the mount option nosymfollow needs Linux 5.10 or later")

    check(libc.unshare(_CLONE_NEWNS))
    # Not private: the copies of other pods' mounts must go when the host unmounts them.
    mount(None, Path("/"), _MS_REC | _MS_SLAVE)
    cover_with(path)
    if source is not None:
        # Files are borrowed through the confined mount, so no link leads to one, and their mounts inherit its limits.
        with _held(path) as original:
            cover_with(source)
            for name in borrowed:
                with _held(name, original) as file:
                    if not stat.S_ISREG(os.fstat(file).st_mode):
                        raise OSError(errno.EINVAL, f"{name!r} is not a regular file")
                    mount(Path(f"/proc/self/fd/{file}"), path / name, _MS_BIND)
    return Confinement(path)


@contextmanager
def _held(name: str | Path, parent: int | None = None) -> Iterator[int]:
    """Yield a descriptor that stands for a file, whatever becomes of its name."""
    descriptor = os.open(name, linux.O_PATH | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
