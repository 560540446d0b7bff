"""The format of store snapshot files, and their verification.

A file is the `Maintenance.Snapshot` stream, zero-padded to a multiple of 512 bytes, followed by its SHA-256; etcd's
tools accept that shape as complete. The stream starts with a header: a four-byte length and a MessagePack map. `kybern
store snapshot save`, `etcdctl snapshot save` and scheduled backups all write this format.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import msgspec

BLOCK = 512
DIGEST = 32

_PORTION = 1 << 20
# A valid header is a few dozen bytes.
_MOST_HEAD = 4096
_TIME = "%Y%m%dT%H%M%SZ"
_NAME = re.compile(r"^store-(?P<member>.+)-(?P<time>\d{8}T\d{6}Z)-(?P<revision>\d+)\.snapshot$")


class BadSnapshot(Exception):  # noqa: N818 - said of the file
    """A file is not a usable snapshot. `hint` may suggest a fix."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


class Head(msgspec.Struct, frozen=True):
    """A snapshot's header. `keys` is the key count, `compacted` the oldest readable revision.

    `level` is the source group's level; any version that supports it can restore the file.
    """

    format: int
    revision: int
    compacted: int
    keys: int
    level: int = 1


class Seal:
    """Checksums a file as it is written, and produces its trailer."""

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        self._size = 0

    def add(self, portion: bytes) -> None:
        """Add the next bytes to the checksum."""
        self._digest.update(portion)
        self._size += len(portion)

    def end(self) -> bytes:
        """The trailer: padding and checksum."""
        fill = bytes(-self._size % BLOCK)
        self._digest.update(fill)
        return fill + self._digest.digest()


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
        BadSnapshot: when it cannot be read, is truncated, or was changed.
    """
    digest = hashlib.sha256()
    try:
        size = path.stat().st_size
        if path.is_dir():
            raise BadSnapshot(f"{path} is a folder; name a file in it")
        if size <= DIGEST or size % BLOCK != DIGEST:
            raise BadSnapshot(
                f"{path} is not a whole snapshot: {size} bytes are not blocks of {BLOCK} and a checksum",
                "take another copy: it is truncated, or was not written by `snapshot save`",
            )
        with path.open("rb") as file:
            left = size - DIGEST
            while left:
                portion = file.read(min(_PORTION, left))
                if not portion:
                    raise BadSnapshot(f"{path} became shorter while it was read")
                digest.update(portion)
                left -= len(portion)
            said = file.read(DIGEST)
    except OSError as error:
        raise BadSnapshot(f"cannot read {path}: {error.strerror or error}") from error
    if said != digest.digest():
        raise BadSnapshot(
            f"{path} was changed: its SHA-256 is {digest.hexdigest()[:16]}..., it says {said.hex()[:16]}...",
            "take another copy; this one must not be restored",
        )
    return said.hex()


def portions(path: Path) -> Iterator[bytes]:
    """Read a file in chunks, including padding and checksum.

    Raises:
        BadSnapshot: when it cannot be read.
    """
    try:
        with path.open("rb") as file:
            while portion := file.read(_PORTION):
                yield portion
    except OSError as error:
        raise BadSnapshot(f"cannot read {path}: {error.strerror or error}") from error


def read_head(path: Path) -> Head:
    """Read a file's header without verifying the checksum.

    Raises:
        BadSnapshot: when it cannot be read, or is not a Kybern snapshot.
    """
    try:
        with path.open("rb") as file:
            length = int.from_bytes(file.read(4), "big")
            if not 0 < length <= _MOST_HEAD:
                raise BadSnapshot(f"{path} is not of kybern-store", "`etcdctl snapshot status` reads etcd's")
            return msgspec.msgpack.decode(file.read(length), type=Head)
    except OSError as error:
        raise BadSnapshot(f"cannot read {path}: {error.strerror or error}") from error
    except msgspec.MsgspecError as error:
        raise BadSnapshot(f"{path} is not a snapshot that this version knows: {error}") from error


def backup_name(member: str, time: datetime, revision: int) -> str:
    """The file name for a scheduled backup; names sort by time."""
    return f"store-{member}-{time.astimezone(UTC).strftime(_TIME)}-{revision}.snapshot"


def backups(folder: Path, member: str = "") -> list[Backup]:
    """The scheduled backups in a folder, oldest first, optionally for one member.

    Raises:
        OSError: when the folder cannot be read.
    """
    return sorted(_named(folder.iterdir(), member), key=lambda backup: (backup.time, backup.revision, backup.file))


def _named(paths: Iterable[Path], member: str) -> Iterator[Backup]:
    for path in paths:
        match = _NAME.match(path.name)
        if match is None or member not in ("", match["member"]):
            continue
        try:
            time = datetime.strptime(match["time"], _TIME).replace(tzinfo=UTC)
            size = path.stat().st_size
        except (ValueError, FileNotFoundError):
            # Invalid timestamp, or deleted since the listing.
            continue
        yield Backup(str(path), match["member"], time, int(match["revision"]), size)


def sync_folder(path: Path) -> None:
    """Fsync a folder.

    Raises:
        OSError: when that fails.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
