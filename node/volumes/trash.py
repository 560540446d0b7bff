"""The one way in which a node removes the data of persistent volumes.

Callers give a reason, and the reason decides whether the data is deleted or set aside. To set a directory aside, it is
renamed into an entry, which is a folder in `.trash` next to the directory. The entry also holds a record of what the
directory was and why it went. tests/unit/node/volumes/test_trash.py keeps other code from deleting such data.
"""

from __future__ import annotations

import hashlib
import logging
import os
import secrets
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.clock import Clock
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.interface import Host

log = logging.getLogger(__name__)

FOLDER = ".trash"
RECORD = "record.json"
# This folder of the agent's data directory lists the trash folders, because a storage class can name any path.
_INDEX = "trash-folders"


class Removal(StrEnum):
    """Why data is removed. The values are stored in records."""

    # Its owner has deleted it.
    DELETED = "Deleted"
    # No claim has ever had it.
    UNUSED = "Unused"
    # The copy that takes its place has been seen.
    SURPLUS = "Surplus"
    # A transfer has left it, and it may be the only copy or the newest.
    UNVERIFIED = "Unverified"
    # It is not what the volume's record says, so the record may be older than the data.
    UNKNOWN = "Unknown"
    # It is an old copy of a replicated volume, and the new copy is not current yet.
    SUPERSEDED = "Superseded"

    @property
    def keeps_data(self) -> bool:
        """Whether data that goes for this reason is set aside rather than deleted."""
        return self not in (Removal.DELETED, Removal.UNUSED, Removal.SURPLUS)


class Record(msgspec.Struct, frozen=True):
    """What an entry holds. It is on the disk before the data is renamed."""

    # Where the data was. The last part begins with the volume's name, and is also the data's name in the entry.
    path: str
    identity: str
    reason: Removal
    time: datetime


@dataclass(frozen=True, slots=True)
class Entry:
    """A directory that is set aside. `record` is None if it cannot be read."""

    data: Path
    record: Record | None


class Trash:
    """The trash folders of a node. Methods raise OSError."""

    def __init__(self, data_dir: Path, clock: Clock) -> None:
        self._index = data_dir / _INDEX
        self._clock = clock

    def discard(self, path: Path, reason: Removal) -> Path | None:
        """Remove a volume's directory and its marks. Returns the entry, if the data is set aside. Blocks."""
        if not reason.keeps_data or not os.path.lexists(path):
            tree.remove(path)
            for mark in identity.marks_of(path):
                mark.unlink(missing_ok=True)
            return None
        entry, files = self._new_entry(path, identity.read(path).identity, reason)
        atomic_file.make_directories(entry.parent, mode=0o700)
        for file, text in files.items():
            atomic_file.write(file, text.encode())
        path.rename(entry / path.name)
        for mark in identity.marks_of(path):
            with suppress(FileNotFoundError):
                mark.rename(entry / mark.name)
        atomic_file.sync_directory(entry)
        atomic_file.sync_directory(path.parent)
        log.warning("%s is set aside in %s (%s)", path, entry, reason)
        return entry

    async def discard_copy(self, host: Host, folder: str, reason: Removal, copy_identity: str = "") -> Path | None:
        """As `discard`, for the folder of a replicated volume's copy, whose device is stopped."""
        if not reason.keeps_data:
            # The data goes first. After a crash, data without its identity would be kept as unknown.
            await host.run("rm", "-f", f"{folder}/data")
            await host.run("rm", "-rf", "--one-file-system", folder)
            return None
        path = Path(folder)
        entry, files = self._new_entry(path, copy_identity, reason)
        await host.run("mkdir", "-p", "-m", "700", str(self._index), str(entry.parent), str(entry))
        for file, text in files.items():
            await host.write(str(file), text)
        await host.run("mv", "--no-target-directory", folder, str(entry / path.name))
        await host.run("sync", "--file-system", str(entry))
        log.warning("%s is set aside in %s (%s)", path, entry, reason)
        return entry

    async def purge_copy(self, host: Host, folder: str, entry_name: str) -> None:
        """Delete an entry that `discard_copy` has made for a folder."""
        # The name was read from a file, and must not lead out of the trash.
        if entry_name.replace("-", "").isalnum():
            await host.run("rm", "-rf", "--one-file-system", str(Path(folder).parent / FOLDER / entry_name))

    def _new_entry(self, path: Path, data_identity: str, reason: Removal) -> tuple[Path, dict[Path, str]]:
        """The path of a new entry, and the files to write before the data moves there."""
        now, folder = self._clock.now(), path.parent / FOLDER
        entry = folder / f"{now:%Y%m%d}-{secrets.token_hex(4)}"
        return entry, {
            self._index / hashlib.sha256(os.fsencode(folder)).hexdigest(): str(folder),
            entry / RECORD: msgspec.json.encode(Record(str(path), data_identity, reason, now)).decode(),
        }

    def folders(self) -> set[Path]:
        """The trash folders that this node has used. Blocks."""
        return {Path(os.fsdecode(file.read_bytes())) for file in self._index.glob("[!.]*")}


def entries_in(folder: Path) -> list[Entry]:
    """What a trash folder holds. An entry without data, as a crash before the rename leaves it, is left out. Blocks."""
    return [Entry(data, _read_record(data.parent)) for data in sorted(folder.glob("*/*")) if data.is_dir()]


def _read_record(entry: Path) -> Record | None:
    try:
        return msgspec.json.decode((entry / RECORD).read_bytes(), type=Record)
    except (OSError, msgspec.DecodeError):
        return None
