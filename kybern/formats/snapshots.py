"""The format of store snapshot files, and their verification.

A file is the `Maintenance.Snapshot` stream, zero-padded to a multiple of 512 bytes, followed by its SHA-256; etcd's
tools accept that shape as complete. The stream starts with a header: a four-byte length and a MessagePack map. `kybern
store snapshot save`, `etcdctl snapshot save` and scheduled backups all write this format.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec

from kybern.clock import is_from_the_future

BLOCK_SIZE = 512
DIGEST_SIZE = 32
# Where `kybern cluster upgrade` saves its snapshots.
BEFORE_UPGRADE = Path("/var/lib/kybern/before-upgrade")

_CHUNK_SIZE = 1 << 20
# A valid header is a few dozen bytes.
_MAX_HEADER_BYTES = 4096
_TIME_FORMAT = "%Y%m%dT%H%M%SZ"
_BACKUP_NAME = re.compile(r"^store-(?P<member>.+)-(?P<time>\d{8}T\d{6}Z)-(?P<revision>\d+)\.snapshot$")


class InvalidSnapshotError(Exception):
    """A file is not a usable snapshot. `hint` may suggest a fix."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


class SnapshotHeader(msgspec.Struct, frozen=True):
    """A snapshot's header. `keys` is the key count, `compacted` the oldest readable revision.

    `level` is the source group's level; any version that supports it can restore the file.
    """

    format: int
    revision: int
    compacted: int
    keys: int
    level: int = 1


class KeyLine(msgspec.Struct, frozen=True):
    """A line of JSON in a list of keys, the form in which a backup of the cluster holds any store's state.

    Key and value are in base64.
    """

    key: bytes
    value: bytes


class ChecksumTrailer:
    """Checksums a file as it is written, and produces its trailer."""

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        self._size = 0

    def add(self, chunk: bytes) -> None:
        """Add the next bytes to the checksum."""
        self._digest.update(chunk)
        self._size += len(chunk)

    def end(self) -> bytes:
        """The trailer: padding and checksum."""
        padding = bytes(-self._size % BLOCK_SIZE)
        self._digest.update(padding)
        return padding + self._digest.digest()


class Backup(msgspec.Struct, frozen=True):
    """A scheduled backup. `time` is when it started (UTC); `size` is in bytes."""

    file: str
    member: str
    time: datetime
    revision: int
    size: int


def verify(path: Path) -> str:
    """Verify a file's length and checksum; returns the checksum in hex.

    Raises:
        InvalidSnapshotError: when it cannot be read, is truncated, or was changed.
    """
    digest = hashlib.sha256()
    try:
        size = path.stat().st_size
        if path.is_dir():
            raise InvalidSnapshotError(f"{path} is a folder; name a file in it")
        if size <= DIGEST_SIZE or size % BLOCK_SIZE != DIGEST_SIZE:
            raise InvalidSnapshotError(
                f"{path} is not a whole snapshot: {size} bytes are not blocks of {BLOCK_SIZE} and a checksum",
                "take another snapshot: it is truncated, or was not written by `snapshot save`",
            )
        with path.open("rb") as file:
            remaining = size - DIGEST_SIZE
            while remaining:
                chunk = file.read(min(_CHUNK_SIZE, remaining))
                if not chunk:
                    raise InvalidSnapshotError(f"{path} became shorter while it was read")
                digest.update(chunk)
                remaining -= len(chunk)
            stored_digest = file.read(DIGEST_SIZE)
    except OSError as error:
        raise InvalidSnapshotError(f"cannot read {path}: {error.strerror or error}") from error
    if stored_digest != digest.digest():
        raise InvalidSnapshotError(
            f"{path} was changed: its SHA-256 is {digest.hexdigest()[:16]}..., it says {stored_digest.hex()[:16]}...",
            "take another snapshot; this one must not be restored",
        )
    return stored_digest.hex()


def read_chunks(path: Path) -> Iterator[bytes]:
    """Read a file in chunks, including padding and checksum.

    Raises:
        InvalidSnapshotError: when it cannot be read.
    """
    try:
        with path.open("rb") as file:
            while chunk := file.read(_CHUNK_SIZE):
                yield chunk
    except OSError as error:
        raise InvalidSnapshotError(f"cannot read {path}: {error.strerror or error}") from error


def read_header(path: Path) -> SnapshotHeader:
    """Read a file's header without verifying the checksum.

    Raises:
        InvalidSnapshotError: when it cannot be read, or is not a Kybern snapshot.
    """
    try:
        with path.open("rb") as file:
            length = int.from_bytes(file.read(4), "big")
            if not 0 < length <= _MAX_HEADER_BYTES:
                raise InvalidSnapshotError(f"{path} is not of kybern-store", "`etcdctl snapshot status` reads etcd's")
            return msgspec.msgpack.decode(file.read(length), type=SnapshotHeader)
    except OSError as error:
        raise InvalidSnapshotError(f"cannot read {path}: {error.strerror or error}") from error
    except msgspec.MsgspecError as error:
        raise InvalidSnapshotError(f"{path} is not a snapshot that this version knows: {error}") from error


def values(path: Path) -> Iterator[tuple[bytes, bytes]]:
    """Yield each key and value of a file, with those of its history, oldest first. A deletion has an empty value.

    Raises:
        InvalidSnapshotError: when it cannot be read, or is not a Kybern snapshot.
    """
    for frame in _frames(path):
        yield from ((row[0], row[1]) for row in _rows(frame))


def with_values(path: Path, change: Callable[[bytes, bytes], bytes]) -> Iterator[bytes]:
    """Yield the pieces of a file that has `change(key, value)` for each value. Raises as `values` does."""
    trailer = ChecksumTrailer()
    for frame in _frames(path):
        for row in _rows(frame):
            row[1] = change(row[0], row[1])
        encoded = msgspec.msgpack.encode(frame)
        trailer.add(piece := len(encoded).to_bytes(4, "big") + encoded)
        yield piece
    yield trailer.end()


def _frames(path: Path) -> Iterator[object]:
    """The frames of the stream, which `store/mvcc/dump.py` writes."""
    read_header(path)
    try:
        with path.open("rb") as file:
            frame = None
            while not (isinstance(frame, list) and frame[:1] == ["end"]):
                frame = msgspec.msgpack.decode(file.read(int.from_bytes(file.read(4), "big")))
                yield frame
    except OSError as error:
        raise InvalidSnapshotError(f"cannot read {path}: {error.strerror or error}") from error
    except msgspec.MsgspecError as error:
        raise InvalidSnapshotError(f"{path} is not a whole snapshot: {error}") from error


def _rows(item: object) -> Iterator[list[Any]]:
    """The records in a frame. Those in the outcomes of the clients' last calls are nested more deeply."""
    match item:
        case [bytes(), bytes(), *_] if isinstance(item, list):
            yield item
        case list():
            for inner in item:
                yield from _rows(inner)


def backup_name(member: str, time: datetime, revision: int) -> str:
    """The file name for a scheduled backup; names sort by time."""
    return f"store-{member}-{time.astimezone(UTC).strftime(_TIME_FORMAT)}-{revision}.snapshot"


def list_backups(folder: Path, member: str = "", now: datetime | None = None) -> list[Backup]:
    """The scheduled backups in a folder, oldest first, optionally for one member.

    One whose name lies in the future follows the last of the others that has a lower revision. Revisions alone do not
    give the order, because a new cluster begins at 1 and may use the same folder.

    Raises:
        OSError: when the folder cannot be read.
    """
    backups, now = list(_parse_backups(folder.iterdir(), member)), now or datetime.now(UTC)
    past = [backup for backup in backups if not is_from_the_future(backup.time, now)]

    def place(backup: Backup) -> datetime:
        if not is_from_the_future(backup.time, now):
            return backup.time
        earlier = (other.time for other in past if other.revision < backup.revision)
        return max(earlier, default=datetime.min.replace(tzinfo=UTC))

    return sorted(backups, key=lambda backup: (place(backup), backup.time, backup.revision, backup.file))


def member_of(name: str) -> str:
    """The member whose scheduled backup has this file name; empty for any other name."""
    return match["member"] if (match := _BACKUP_NAME.match(name)) else ""


def _parse_backups(paths: Iterable[Path], member: str) -> Iterator[Backup]:
    for path in paths:
        match = _BACKUP_NAME.match(path.name)
        if match is None or member not in ("", match["member"]):
            continue
        try:
            time = datetime.strptime(match["time"], _TIME_FORMAT).replace(tzinfo=UTC)
            size = path.stat().st_size
        except (ValueError, FileNotFoundError):
            # Invalid timestamp, or deleted since the listing.
            continue
        yield Backup(str(path), match["member"], time, int(match["revision"]), size)
