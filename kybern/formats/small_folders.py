"""Lists the files of a small folder, in the same way on a user's computer and on a node. Functions block."""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager

MAX_ENTRIES = 1000
MAX_BYTES = 256 << 20
MAX_PATH_BYTES = 400
# A file has this name, at the top of the volume, until all of it has arrived.
INCOMING = ".kybern-incoming"
_IGNORED = frozenset({".git", "__pycache__", ".DS_Store", "lost+found", INCOMING})
_READ_BYTES = 1 << 20


@contextmanager
def opened(root: int | None, path: str, flags: int = os.O_RDONLY) -> Iterator[int]:
    """A descriptor of a path below the directory `root`. A pipe in its place does not hold the caller up."""
    descriptor = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600, dir_fd=root)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def is_valid(path: str) -> bool:
    """Whether `files_in` can list a file with this path."""
    parts = set(path.split("/"))
    return path.isprintable() and len(path.encode()) <= MAX_PATH_BYTES and not parts & {"", ".", "..", *_IGNORED}


def files_in(root: int) -> dict[str, os.stat_result]:
    """The regular files below a directory, by path.

    Raises:
        OSError: when the directory cannot be read, or is not small.
    """
    files: dict[str, os.stat_result] = {}
    pending, count, size = [""], 0, 0
    while pending:
        prefix = pending.pop()
        with opened(root, prefix or ".", os.O_DIRECTORY) as directory, os.scandir(directory) as entries:
            for entry in (entry for entry in entries if entry.name not in _IGNORED):
                path, status = prefix + entry.name, entry.stat(follow_symlinks=False)
                count, size = count + 1, size + status.st_size
                if count > MAX_ENTRIES or size > MAX_BYTES:
                    raise OSError(errno.E2BIG, f"it has more than {MAX_ENTRIES} entries or {MAX_BYTES >> 20} MiB")
                if not is_valid(path):
                    raise OSError(errno.EINVAL, f"the name {path[:80]!r} is too long, or is not printable")
                if stat.S_ISDIR(status.st_mode):
                    pending.append(f"{path}/")
                elif stat.S_ISREG(status.st_mode):
                    files[path] = status
    return files


def digest(root: int, path: str, size: int = MAX_BYTES) -> str:
    """The SHA-256 of a file; empty if there is none. Little more than `size` bytes count. Raises OSError."""
    result, offset = hashlib.sha256(), 0
    try:
        with opened(root, path) as file:
            while offset <= size and (data := os.pread(file, _READ_BYTES, offset)):
                result.update(data)
                offset += len(data)
    except FileNotFoundError:
        return ""
    return result.hexdigest()
