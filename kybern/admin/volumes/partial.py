"""What has arrived of an export's archive, in a private folder beside the export's path.

It outlasts an interruption. Nothing in it is trusted: the node compares each piece with what it would send.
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
    """How the names of the folders begin in which a path is prepared."""
    return f"{path.name[:100]}{PARTIAL}"


class Partial:
    """An archive in files of `segment` bytes, a multiple of a piece, or else in one file, which is written to the disk.

    It takes over the folder that an earlier export to the path has left. Methods block, and raise OSError.
    """

    def __init__(self, path: Path, segment: int | None = None) -> None:
        self._segment = segment or 1 << 62
        self._syncer = None if segment else ThreadPoolExecutor(1)
        self._syncing: Future[None] | None = None
        self._unsynced = 0
        self.folder, self._lock = _left_over(path) or _created(path)
        self._open: tuple[int, int] | None = None

    def file(self, number: int = 0) -> Path:
        """The path of a segment."""
        return self.folder / (f"{_FILE}.{number}" if number else _FILE)

    @property
    def size(self) -> int:
        """About how many bytes it has."""
        return sum(file.stat().st_size for file in self.folder.iterdir())

    def pieces(self) -> Iterator[bytes]:
        """Its pieces from the beginning, as far as they are there."""
        for offset in itertools.count(0, PIECE_BYTES):
            if not self.file(offset // self._segment).exists() or not (piece := self.read(offset, PIECE_BYTES)):
                return
            yield piece

    def read(self, offset: int, size: int) -> bytes:
        """The bytes of a piece. They are fewer if it is not all there."""
        return os.pread(self._descriptor(offset), size, offset % self._segment)

    def write(self, offset: int, data: bytes) -> None:
        """Put bytes at their place in the archive."""
        rest = memoryview(data)
        while rest:
            within = offset % self._segment
            written = os.pwrite(self._descriptor(offset), rest[: self._segment - within], within)
            offset, rest = offset + written, rest[written:]
        self._unsynced += len(data)
        # The disk works while the archive arrives, so that the last sync need not write gigabytes.
        if self._syncer is not None and self._unsynced > _SYNC_BYTES and (not self._syncing or self._syncing.done()):
            self._check_sync()
            self._unsynced, self._syncing = 0, self._syncer.submit(os.fsync, self._descriptor(0))

    def complete(self, size: int) -> Path:
        """Cut the one file to the archive's size, write it to the disk, and return its path."""
        self._check_sync()
        os.ftruncate(self._descriptor(0), size)
        os.fsync(self._descriptor(0))
        return self.file()

    def drain(self, size: int) -> Iterator[bytes]:
        """The archive, which has so many bytes. Each segment is deleted once it has been read."""
        for offset in range(0, size, PIECE_BYTES):
            if len(piece := self.read(offset, wanted := min(PIECE_BYTES, size - offset))) != wanted:
                raise OSError(f"{self.folder} has lost a part of the archive")
            yield piece
            if (offset + wanted) % self._segment == 0:
                self.file(offset // self._segment).unlink()

    def close(self, *, keep: bool) -> bool:
        """Remove the folder, unless it is to be kept and is worth that. Return whether it stays."""
        stays = False
        try:
            with contextlib.suppress(OSError):
                # After a failed write, the kernel's cache may have bytes that the disk lacks.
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
    """A new folder, and the descriptor that locks it."""
    folder = Path(tempfile.mkdtemp(prefix=prefix_of(path), dir=path.parent))
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    # Where folders cannot be locked, nobody takes one over.
    with contextlib.suppress(OSError):
        fcntl.flock(lock, fcntl.LOCK_EX)
    return folder, lock


def _left_over(path: Path) -> tuple[Path, int] | None:
    """The folder of an export to this path that has ended, and the descriptor that locks it."""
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
    """Whether only this user can reach a folder, and it has nothing but segments.

    A segment with a second name is a finished export, whose command was killed before it could remove the folder.
    """
    if status.st_uid != os.geteuid() or status.st_mode & 0o077:
        return False
    files = [(file.name.partition(".")[0], file.lstat()) for file in folder.iterdir()]
    return bool(files) and all(name == _FILE and stat.S_ISREG(s.st_mode) and s.st_nlink == 1 for name, s in files)
