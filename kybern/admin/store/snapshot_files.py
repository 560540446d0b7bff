"""Writes, verifies and inspects snapshot files (`kybern store snapshot save`, `etcdctl snapshot save`)."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.errors import UserError
from kybern.formats import snapshots
from kybern.formats.snapshots import Backup, InvalidSnapshotError


class SnapshotInfo(msgspec.Struct, frozen=True):
    """What a file holds; `size` in bytes."""

    file: str
    size: int
    sha256: str
    format: int
    revision: int
    compacted: int
    keys: int
    level: int


@contextlib.contextmanager
def writing(path: Path) -> Iterator[Callable[[bytes], object]]:
    """Yield a function that appends to a new file. The file gets its name once it is verified and on disk.

    Raises:
        UserError: when there is such a file, it cannot be written, or what was written is not a snapshot.
    """
    if path.exists():
        raise UserError(f"{path} already exists", "choose another name: a snapshot is never overwritten")
    if not path.parent.is_dir():
        # It may be a disk that is not mounted.
        raise UserError(f"cannot write {path}: there is no directory {path.parent}")
    try:
        # It holds all secrets of the cluster.
        with atomic_file.replacing(path, mode=0o600, verify=verify) as file:
            yield file.write
    except OSError as error:
        raise UserError(f"cannot write {path}: {error.strerror or error}") from error


def verify(path: Path) -> str:
    """Verify a file's length and checksum; returns the checksum in hexadecimal.

    Raises:
        UserError: when it is unreadable, truncated or modified.
    """
    with _as_user_error():
        return snapshots.verify(path)


def inspect(path: Path) -> SnapshotInfo:
    """Check a file and say what it holds.

    Raises:
        UserError: when it cannot be read, is damaged, or is not of this store.
    """
    checksum = verify(path)
    with _as_user_error():
        head = snapshots.read_header(path)
    size = path.stat().st_size
    return SnapshotInfo(str(path), size, checksum, head.format, head.revision, head.compacted, head.keys, head.level)


def scheduled_backups(folder: Path) -> list[Backup]:
    """The scheduled snapshots in a folder, oldest first.

    Raises:
        UserError: when it cannot be read.
    """
    try:
        return snapshots.list_backups(folder)
    except OSError as error:
        raise UserError(f"cannot read {folder}: {error.strerror or error}") from error


@contextlib.contextmanager
def _as_user_error() -> Iterator[None]:
    try:
        yield
    except InvalidSnapshotError as error:
        raise UserError(str(error), error.hint) from error
