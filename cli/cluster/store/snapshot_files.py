"""Writes, verifies and inspects snapshot files (`kybern store snapshot save`, `etcdctl snapshot save`).

A snapshot is a file with all objects of the store, Kybern's replacement for etcd. The commands under
`kybern store snapshot` call this module, which turns the errors of `kybern.formats.snapshots` into messages for the
user. The snapshots that the store writes by itself on a schedule are called backups in `store.yaml` and here.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from kybern import atomic_file
from kybern.api.records.routes.administration import SNAPSHOT_PATH
from kybern.errors import UserError
from kybern.formats import snapshots
from kybern.formats.snapshots import Backup, InvalidSnapshotError

if TYPE_CHECKING:
    from kybern.client.rest import Api

# Seconds without data after which a download is given up.
_SILENCE_TIMEOUT = 300.0


class SnapshotInfo(msgspec.Struct, frozen=True):
    """A snapshot file's path, size in bytes, checksum and header fields."""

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
        # The directory is not created, because it may be on a disk that is not mounted.
        raise UserError(f"cannot write {path}: there is no directory {path.parent}")
    try:
        # Only the owner may read the file, because a snapshot holds all secrets of the cluster.
        with atomic_file.replacing(path, mode=0o600, verify=verify) as file:
            yield file.write
    except OSError as error:
        raise UserError(f"cannot write {path}: {error.strerror or error}") from error


async def download(api: Api, write: Callable[[bytes], object]) -> str:
    """Stream a snapshot from the API into `write`; returns the master's URL.

    Raises:
        StatusError: when the master refuses, or its answer breaks off.
    """
    async with contextlib.aclosing(api.stream(SNAPSHOT_PATH, {}, _SILENCE_TIMEOUT)) as chunks:
        async for chunk in chunks:
            write(chunk)
    return api.server


def verify(path: Path) -> str:
    """Verify a file's length and checksum; returns the checksum in hexadecimal.

    Raises:
        UserError: when it is unreadable, truncated or modified.
    """
    with _as_user_error():
        return snapshots.verify(path)


def inspect(path: Path) -> SnapshotInfo:
    """Verify a snapshot file, and return its size, checksum and header.

    Raises:
        UserError: when it cannot be read, is damaged, or is not of this store.
    """
    checksum = verify(path)
    with _as_user_error():
        head = snapshots.read_header(path)
    size = path.stat().st_size
    return SnapshotInfo(str(path), size, checksum, head.format, head.revision, head.compacted, head.keys, head.level)


def scheduled_backups(folder: Path) -> list[Backup]:
    """List the scheduled snapshots in a folder, oldest first.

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
