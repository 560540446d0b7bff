"""Fills an empty volume with a folder of an image, as Docker does. Everything here blocks.

The files are first copied into a work folder in the volume, and flushed to the disk. A rename then marks the copy as
complete, and its entries move up into the volume. After a crash, a partial copy is discarded and a complete copy is
moved up. Containers may be at work in the volume, so every step names one entry of an open directory, follows no link,
and replaces nothing.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from kybern.linux import sync_file_system
from node.volumes.fs import tree

WORK_FOLDER = ".kybern-filling"
MAX_DEPTH = 100
_PARTIAL = "partial"
_COMPLETE = "complete"
# A new ext4 file system has this folder.
_LOST_AND_FOUND = "lost+found"
_NO_DATA = frozenset({_LOST_AND_FOUND, WORK_FOLDER})
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC


def clear_new_disk(volume: Path) -> None:
    """Remove the empty lost+found of a volume that has nothing else. PostgreSQL refuses to start in such a folder."""
    # The folder stays if fsck has put files there, or if the disk is read-only.
    with suppress(OSError), _opened(str(volume.resolve())) as root:
        if _is_empty(root):
            os.rmdir(_LOST_AND_FOUND, dir_fd=root)


def is_due(volume: Path) -> bool:
    """Whether a volume is empty, or is being filled."""
    with _opened(str(volume.resolve())) as root:
        return _is_empty(root) or _exists(WORK_FOLDER, root)


def fill(volume: Path, source: Path | None) -> bool:
    """Finish an interrupted filling, or else fill an empty volume from a folder that nobody changes.

    Returns False, having done nothing, while the volume is being filled for another container.

    Raises:
        OSError: when the disk refuses, or the folder is too deep.
    """
    with _opened(str(volume.resolve())) as root:
        try:
            fcntl.flock(root, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        _finish(root)
        if source is not None and _is_empty(root) and _has_something_to_give(source):
            try:
                _stage(root, source)
            finally:
                _finish(root)
    return True


def _has_something_to_give(source: Path) -> bool:
    """A bare mount point of root's would only take the volume away from the users who can write to it."""
    status = source.stat()
    return bool(status.st_uid or status.st_gid) or not tree.is_empty(source)


def _stage(root: int, source: Path) -> None:
    os.mkdir(WORK_FOLDER, 0o700, dir_fd=root)
    with _opened(WORK_FOLDER, root) as work:
        if not _is_ours(work):
            raise OSError(errno.EPERM, "its file system does not keep owners and modes")
        _copy_directory(source, _PARTIAL, work, work, depth=0)
        sync_file_system(work)
        # A container that has written meanwhile has made the volume its own.
        if _is_empty(root):
            os.rename(_PARTIAL, _COMPLETE, src_dir_fd=work, dst_dir_fd=work)
            os.fsync(work)


def _finish(root: int) -> None:
    """Move a complete copy up, and remove the work folder."""
    if not _exists(WORK_FOLDER, root):
        return
    with _opened(WORK_FOLDER, root) as work:
        # A folder that a container's user has made decides nothing, and is removed only if it is empty.
        if _is_ours(work):
            if _exists(_COMPLETE, work):
                _move_up(work, root)
            with closing(tree.walk(work)) as entries:
                for entry in entries:
                    (os.rmdir if entry.is_directory else os.unlink)(entry.name, dir_fd=entry.parent)
    os.rmdir(WORK_FOLDER, dir_fd=root)
    os.fsync(root)


def _move_up(work: int, root: int) -> None:
    with _opened(_COMPLETE, work) as copy:
        for name in os.listdir(copy):  # noqa: PTH208 - a descriptor
            if _exists(name, root):
                continue
            # Neither call can replace a file, or a directory that has entries.
            if stat.S_ISDIR(os.lstat(name, dir_fd=copy).st_mode):
                os.rename(name, name, src_dir_fd=copy, dst_dir_fd=root)
            else:
                os.link(name, name, src_dir_fd=copy, dst_dir_fd=root, follow_symlinks=False)
        # An owner that an import or another container has chosen stays.
        if os.fstat(root).st_uid in (os.geteuid(), os.fstat(copy).st_uid):
            _set_attributes(root, os.fstat(copy))
    os.fsync(root)


def _copy_directory(source: Path, name: str, parent: int, work: int, *, depth: int) -> None:
    """Device nodes, sockets and pipes are left out."""
    if depth > MAX_DEPTH:
        raise OSError(errno.E2BIG, f"the image's folder is more than {MAX_DEPTH} directories deep")
    os.mkdir(name, 0o700, dir_fd=parent)
    with _opened(name, parent) as directory:
        for entry in source.iterdir():
            status = entry.lstat()
            if stat.S_ISDIR(status.st_mode):
                _copy_directory(entry, entry.name, directory, work, depth=depth + 1)
            elif stat.S_ISLNK(status.st_mode):
                os.symlink(os.readlink(entry), entry.name, dir_fd=directory)  # noqa: PTH115 - keeps the exact text
                os.chown(entry.name, status.st_uid, status.st_gid, dir_fd=directory, follow_symlinks=False)
            elif stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
                _copy_file(entry, entry.name, directory)
            elif stat.S_ISREG(status.st_mode):
                # A file with many names is copied once: otherwise a small image could fill the disk.
                first = f"{status.st_dev}-{status.st_ino}"
                with suppress(FileExistsError):
                    _copy_file(entry, first, work)
                os.link(first, entry.name, src_dir_fd=work, dst_dir_fd=directory, follow_symlinks=False)
        _set_attributes(directory, source.lstat())


def _copy_file(source: Path, name: str, parent: int) -> None:
    with os.fdopen(os.open(name, _NEW_FILE, 0o600, dir_fd=parent), "wb") as copy, source.open("rb") as original:
        shutil.copyfileobj(original, copy)
        copy.flush()
        _set_attributes(copy.fileno(), os.fstat(original.fileno()))


def _set_attributes(descriptor: int, like: os.stat_result) -> None:
    os.fchown(descriptor, like.st_uid, like.st_gid)
    # A pod that must not run as root must not get a set-user-ID program of root's onto the node's disk.
    os.fchmod(descriptor, like.st_mode & (0o7777 if stat.S_ISDIR(like.st_mode) else 0o777))
    os.utime(descriptor, ns=(like.st_atime_ns, like.st_mtime_ns))


def _is_ours(work: int) -> bool:
    status = os.fstat(work)
    return status.st_uid == os.geteuid() and not status.st_mode & stat.S_IRWXO


def _is_empty(directory: int) -> bool:
    with os.scandir(directory) as entries:
        return all(entry.name in _NO_DATA for entry in entries)


def _exists(name: str, parent: int) -> bool:
    try:
        os.lstat(name, dir_fd=parent)
    except FileNotFoundError:
        return False
    return True


@contextmanager
def _opened(name: str, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(name, _DIRECTORY, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
