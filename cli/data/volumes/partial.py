"""Keeps the received part of an export's archive, in a private folder beside the export's path.

The folder survives an interruption, so that the next export can continue. Its content is not trusted: the node compares
the checksum of each piece with the piece that it would send.
"""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from kybern.formats.tar import MIN_KEPT_BYTES, PIECE_BYTES

PARTIAL = ".partial-"

_FILE = "incomplete"
_SYNC_BYTES = 64 << 20


def prefix_of(path: Path) -> str:
    """Return the name prefix of the temporary folders in which an export to `path` is prepared."""
    return f"{path.name[:100]}{PARTIAL}"


class Partial:
    """A partly received archive on the disk.

    With `segment`, a multiple of `PIECE_BYTES`, the archive is split into files of that size. Otherwise it is one file,
    which is synced as it grows. If an earlier export to `path` has left a folder, that folder is reused. Methods block,
    and raise OSError.
    """

    def __init__(self, path: Path, segment: int | None = None) -> None:
        self._segment = segment or 1 << 62
        self._syncer = None if segment else ThreadPoolExecutor(1)
        self._syncing: Future[None] | None = None
        self._unsynced = 0
        self.folder, self._lock = _left_over(path) or _created(path)
        self._open: tuple[int, int] | None = None

    def file(self, number: int = 0) -> Path:
        """Return the path of the segment with this number, or of the single file."""
        return self.folder / (f"{_FILE}.{number}" if number else _FILE)

    @property
    def size(self) -> int:
        """The total size of the archive's files, in bytes."""
        return sum(file.stat().st_size for file in self.folder.iterdir())

    def pieces(self) -> Iterator[bytes]:
        """Yield the archive's pieces from the beginning, up to the first that is missing."""
        for offset in itertools.count(0, PIECE_BYTES):
            if not self.file(offset // self._segment).exists() or not (piece := self.read(offset, PIECE_BYTES)):
                return
            yield piece

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes of one piece, at an offset in the archive."""
        return os.pread(self._descriptor(offset), size, offset % self._segment)

    def write(self, offset: int, data: bytes) -> None:
        """Write bytes at an offset in the archive."""
        rest = memoryview(data)
        while rest:
            within = offset % self._segment
            written = os.pwrite(self._descriptor(offset), rest[: self._segment - within], within)
            offset, rest = offset + written, rest[written:]
        self._unsynced += len(data)
        # The file is synced in the background while the archive arrives, so that the last sync need not write
        # gigabytes.
        if self._syncer is not None and self._unsynced > _SYNC_BYTES and (not self._syncing or self._syncing.done()):
            self._check_sync()
            self._unsynced, self._syncing = 0, self._syncer.submit(os.fsync, self._descriptor(0))

    def complete(self, size: int) -> Path:
        """Truncate the single file to the archive's size, sync it, and return its path."""
        self._check_sync()
        os.ftruncate(self._descriptor(0), size)
        os.fsync(self._descriptor(0))
        return self.file()

    def drain(self, size: int) -> Iterator[bytes]:
        """Yield the archive's `size` bytes in pieces, and delete each full segment once it has been read."""
        for offset in range(0, size, PIECE_BYTES):
            if len(piece := self.read(offset, wanted := min(PIECE_BYTES, size - offset))) != wanted:
                raise OSError(f"{self.folder} has lost a part of the archive")
            yield piece
            if (offset + wanted) % self._segment == 0:
                self.file(offset // self._segment).unlink()

    def close(self, *, keep: bool) -> bool:
        """Close the archive, and return whether its folder is kept, which needs `keep` and `MIN_KEPT_BYTES`."""
        stays = False
        try:
            with contextlib.suppress(OSError):
                # After a failed sync the folder is not kept, because the page cache may show bytes that the disk lacks.
                self._check_sync()
                stays = keep and self.file().exists() and self.size >= MIN_KEPT_BYTES
            if not stays:
                shutil.rmtree(self.folder, ignore_errors=True)
        finally:
            if self._syncer is not None:
                self._syncer.shutdown()
            with contextlib.suppress(OSError):
                self._close_segment()
            os.close(self._lock)
        return stays

    def _check_sync(self) -> None:
        """Wait for the latest sync. The kernel reports a failed write only once, so each result must be checked."""
        if self._syncing is not None:
            self._syncing.result()

    def _descriptor(self, offset: int) -> int:
        """Return the descriptor of the segment that holds an offset, creating its file if needed."""
        number = offset // self._segment
        if self._open is None or self._open[0] != number:
            self._close_segment()
            self._open = number, os.open(self.file(number), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        return self._open[1]

    def _close_segment(self) -> None:
        opened, self._open = self._open, None
        if opened is not None:
            os.close(opened[1])


def _created(path: Path) -> tuple[Path, int]:
    """Create a temporary folder for an export to `path`. Return it, and the descriptor that locks it."""
    folder = Path(tempfile.mkdtemp(prefix=prefix_of(path), dir=path.parent))
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    # A failure is harmless: on a file system without locks, no other export can lock and reuse the folder either.
    with contextlib.suppress(OSError):
        fcntl.flock(lock, fcntl.LOCK_EX)
    return folder, lock


def _left_over(path: Path) -> tuple[Path, int] | None:
    """Find and lock a folder that an interrupted export to `path` has left. Return it with its descriptor, or None."""
    with contextlib.suppress(OSError):
        for folder in (each for each in path.parent.iterdir() if each.name.startswith(prefix_of(path))):
            with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
                stack.callback(os.close, lock := os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW))
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if _is_ours(folder, os.fstat(lock)):
                    stack.pop_all()
                    return folder, lock
    return None


def _is_ours(folder: Path, status: os.stat_result) -> bool:
    """Return whether a folder is safe to reuse: only this user can access it, and it holds nothing but segments.

    A segment with a second hard link is a finished export, whose command was killed before it deleted the folder.
    Writing to that segment would damage the export.
    """
    if status.st_uid != os.geteuid() or status.st_mode & 0o077:
        return False
    files = [(file.name.partition(".")[0], file.lstat()) for file in folder.iterdir()]
    return bool(files) and all(name == _FILE and stat.S_ISREG(s.st_mode) and s.st_nlink == 1 for name, s in files)
