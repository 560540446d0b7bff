"""The trash of volumes as it is on a node's disks. The agent writes it, and `kybern reset` reads it too.

A trash folder is next to the volumes' directories. Each entry in it is a folder with one such directory and a record.
The functions block, and raise OSError.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from pathlib import Path

import msgspec

from kybern import presence

FOLDER = ".trash"
RECORD = "record.json"
# An entry with this file is being purged, so its data is incomplete.
PURGING = "purging"
# An entry with this file has given its data to an import, at the path that the file names.
UNDELETED = "undeleted"
# This folder of the agent's data directory lists the trash folders, because a storage class can name any path.
INDEX = "trash-folders"


class Removal(StrEnum):
    """Why data is removed. The values are stored in records."""

    # Its owner has deleted it. It stays for a while, if the disk has room.
    DELETED = "Deleted"
    # Its owner has deleted it, and it is ephemeral or empty, or the cluster keeps no deleted data.
    ERASED = "Erased"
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
        """Whether data that goes for this reason moves into the trash."""
        return self not in (Removal.ERASED, Removal.UNUSED, Removal.SURPLUS)


class Claim(msgspec.Struct, frozen=True):
    """What is needed to bring a deleted claim back."""

    # NAMESPACE/NAME.
    key: str
    storage: str = ""
    storage_class: str = ""
    access_modes: tuple[str, ...] = ()
    # The name of the volume's directory. The file system of a replicated copy may have others.
    directory: str = ""
    # Whether the data is a replicated copy that is not known to have been the last primary.
    secondary: bool = False
    # Whether a restore or import has replaced the files, and the claim has lived on.
    # Stored (0.3.0): its agents do not say.
    replaced: bool | None = None
    # The UID of the claim's namespace; empty if that is unknown.
    namespace_uid: str = ""


class Record(msgspec.Struct, frozen=True):
    """What an entry holds. It is on the disk before the data is renamed."""

    # Where the data was. The last part begins with the volume's name, and is also the data's name in the entry.
    path: str
    identity: str
    reason: Removal
    time: datetime
    claim: Claim | None = None


@dataclass(frozen=True, slots=True)
class Entry:
    """A directory in the trash. `record` is None if it cannot be read."""

    data: Path
    record: Record | None

    @property
    def folder(self) -> Path:
        """The entry's own folder."""
        return self.data.parent

    @property
    def is_deleted(self) -> bool:
        """Whether a user has deleted the data. All other data is set aside, and may be a last copy."""
        return self.record is not None and self.record.reason is Removal.DELETED


def indexed_folders(data_dir: Path) -> set[Path]:
    """The trash folders that the agent with this data directory has used."""
    return {Path(os.fsdecode(file.read_bytes())) for file in (data_dir / INDEX).glob("[!.]*")}


def entries_in(folder: Path) -> list[Entry]:
    """What a trash folder holds, without what a crash has left before a rename or during a purge."""
    entries = [Entry(data, read_record(data.parent)) for data in sorted(folder.glob("*/*")) if presence.is_dir(data)]
    return [entry for entry in entries if not presence.exists(entry.folder / PURGING)]


def undeleted_in(folder: Path) -> list[Entry]:
    """The entries of a trash folder whose data is a claim's again, and so is not at `Entry.data`."""
    records = ((mark.parent, read_record(mark.parent)) for mark in sorted(folder.glob(f"*/{UNDELETED}")))
    entries = (Entry(entry / Path(record.path).name, record) for entry, record in records if record is not None)
    return [entry for entry in entries if not presence.exists(entry.data)]


def read_record(entry: Path) -> Record | None:
    """The record in an entry's folder; None if it cannot be read."""
    try:
        return msgspec.json.decode((entry / RECORD).read_bytes(), type=Record)
    except (OSError, msgspec.DecodeError):
        return None
