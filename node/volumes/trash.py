"""The one way in which a node removes the data of persistent volumes.

Callers give a reason, and the reason decides whether the data is deleted at once or kept. A directory that is kept is
renamed into an entry, which is a folder in `.trash` next to the directory. The entry also holds a record of what the
directory was and why it went. tests/unit/node/volumes/test_trash.py keeps other code from deleting such data.
"""

from __future__ import annotations

import errno
import hashlib
import logging
import os
import secrets
from contextlib import suppress
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.api.helpers.backups.volume_trash import EPHEMERAL_CLAIM
from kybern.api.helpers.replication import FOLDER_SUFFIX
from kybern.api.helpers.volume_binding import StorageObject, claim_key, host_path_of
from kybern.api.syntax.file_names import FileName, below
from kybern.clock import Clock
from kybern.formats.trash import (
    FOLDER,
    INDEX,
    PURGING,
    RECORD,
    Claim,
    Entry,
    Record,
    Removal,
    entries_in,
    indexed_folders,
)
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.interface import Host, run_in_thread

log = logging.getLogger(__name__)

# A disk with less than this may be unable to take an entry's folders and record.
_MIN_FREE_BYTES = 1 << 20
_MIN_FREE_INODES = 8


def claim_to_keep(volume: StorageObject, retention: float, *, secondary: bool = False) -> Claim | None:
    """What to record of a deleted volume's claim; None if its data is erased at once. Pure."""
    # The scratch space of many short pods would push the claims that matter out of the trash.
    ephemeral = volume.metadata.annotations.get(EPHEMERAL_CLAIM)
    if not retention or (ephemeral and ephemeral == (volume.spec.get("claimRef") or {}).get("uid")):
        return None
    return Claim(
        key=claim_key(volume),
        storage=str((volume.spec.get("capacity") or {}).get("storage", "")),
        storage_class=volume.spec.get("storageClassName", ""),
        access_modes=tuple(volume.spec.get("accessModes") or ()),
        directory=Path(host_path_of(volume)).name,
        secondary=secondary,
    )


class Trash:
    """The trash folders of a node. Methods raise OSError."""

    def __init__(self, data_dir: Path, clock: Clock) -> None:
        self._data_dir = data_dir
        self._index = data_dir / INDEX
        self._clock = clock

    def discard(self, path: Path, reason: Removal, claim: Claim | None = None) -> Path | None:
        """Remove a volume's directory and its marks. Returns the entry, if the data is kept. Blocks."""
        if not reason.keeps_data or not os.path.lexists(path):
            tree.remove(path)
            for mark in identity.marks_of(path):
                mark.unlink(missing_ok=True)
            return None
        entry, files = self._new_entry(path, identity.read(path).identity, reason, claim)
        try:
            atomic_file.make_directories(entry.parent, mode=0o700)
            for file, text in files.items():
                atomic_file.write(file, text.encode())
            path.rename(entry / path.name)
        except OSError as error:
            with suppress(OSError):
                (entry / RECORD).unlink(missing_ok=True)
                entry.rmdir()
            # Deleting a claim must free a full disk.
            if reason is Removal.DELETED and (error.errno == errno.EDQUOT or _is_full(path)):
                return self.discard(path, Removal.ERASED)
            raise
        for mark in identity.marks_of(path):
            with suppress(FileNotFoundError):
                mark.rename(entry / mark.name)
        atomic_file.sync_directory(entry)
        atomic_file.sync_directory(path.parent)
        _log_kept(path, entry, reason)
        return entry

    async def discard_copy(
        self,
        host: Host,
        folder: str,
        reason: Removal,
        copy_identity: str = "",
        claim: Claim | None = None,
        entry_name: str = "",
    ) -> Path | None:
        """As `discard`, for the folder of a replicated volume's copy, whose device is stopped."""
        if not reason.keeps_data:
            # The data goes first. After a crash, data without its identity would be kept as unknown.
            await host.run("rm", "-f", f"{folder}/data")
            await host.run("rm", "-rf", "--one-file-system", folder)
            return None
        path = Path(folder)
        entry, files = self._new_entry(path, copy_identity, reason, claim, entry_name)
        try:
            await host.run("mkdir", "-p", "-m", "700", str(self._index), str(entry.parent), str(entry))
            for file, text in files.items():
                await host.write(str(file), text)
            await host.run("mv", "--no-target-directory", folder, str(entry / path.name))
        except OSError:
            if reason is Removal.DELETED and await run_in_thread(lambda: _is_full(path)):
                return await self.discard_copy(host, folder, Removal.ERASED)
            raise
        await host.run("sync", "--file-system", str(entry))
        _log_kept(path, entry, reason)
        return entry

    async def size_of_copy(self, host: Host, folder: str, entry_name: str) -> int:
        """The bytes that `purge_copy` would free."""
        path = Path(folder)
        data = str(path.parent / FOLDER / entry_name / path.name / "data")
        if (await host.run("test", "-e", data, check=False)).returncode:
            return 0
        return int((await host.run("stat", "--format=%s", data)).stdout)

    async def purge_copy(self, host: Host, folder: str, entry_name: str) -> None:
        """Delete an entry that `discard_copy` has made for a folder."""
        # The name must lead to one entry, and not to the whole trash or out of it.
        if entry_name.replace("-", "").isalnum():
            await host.run("rm", "-rf", "--one-file-system", str(Path(folder).parent / FOLDER / entry_name))

    def _new_entry(
        self, path: Path, data_identity: str, reason: Removal, claim: Claim | None, name: str = ""
    ) -> tuple[Path, dict[Path, str]]:
        """The path of a new entry, and the files to write before the data moves there."""
        now, folder = self._clock.now(), path.parent / FOLDER
        entry = below(folder, FileName(name)) if name else folder / f"{now:%Y%m%d}-{secrets.token_hex(4)}"
        return entry, {
            self._index / hashlib.sha256(os.fsencode(folder)).hexdigest(): str(folder),
            entry / RECORD: msgspec.json.encode(Record(str(path), data_identity, reason, now, claim)).decode(),
        }

    def folders(self) -> set[Path]:
        """The trash folders that this node has used. Blocks."""
        return indexed_folders(self._data_dir)


def superseded_entry(volume_uid: str) -> str:
    """The name of the entry for a volume's old copy. It is derived, so that no crash can lose track of the entry."""
    return f"old-{hashlib.sha256(volume_uid.encode()).hexdigest()[:16]}"


def is_copy(entry: Entry) -> bool:
    """Whether an entry holds a copy of a replicated volume. A local volume's name also has a namespace."""
    return entry.data.name.endswith(FOLDER_SUFFIX) and entry.data.name.count("_") == 1


def set_aside_deleted(path: Path) -> None:
    """Turn the deleted data that was at a path into data that is set aside. Blocks."""
    for entry in entries_in(path.parent / FOLDER):
        if entry.record is not None and entry.is_deleted and entry.data.name == path.name:
            record = msgspec.structs.replace(entry.record, reason=Removal.UNKNOWN)
            atomic_file.write(entry.folder / RECORD, msgspec.json.encode(record))
            _log_kept(path, entry.folder, record.reason)


def purge(entry: Path) -> None:
    """Delete an entry. It is marked first, so that nobody takes what a crash leaves for the whole data. Blocks."""
    with suppress(FileNotFoundError):
        if (entry / RECORD).exists():
            # Unlike a new file, this needs no room.
            (entry / RECORD).rename(entry / PURGING)
        else:
            (entry / PURGING).touch()
        atomic_file.sync_directory(entry)
        for data in [path for path in entry.iterdir() if path.is_dir()]:
            tree.remove(data)
        tree.remove(entry)


def finish_purges(folder: Path) -> None:
    """Delete the entries of a trash folder whose purge was interrupted. Blocks."""
    for mark in list(folder.glob(f"*/{PURGING}")):
        try:
            purge(mark.parent)
        except OSError as error:
            log.warning("%s cannot be purged yet: %s", mark.parent, error)


def _is_full(path: Path) -> bool:
    disk = os.statvfs(path)
    return disk.f_bavail * disk.f_frsize < _MIN_FREE_BYTES or disk.f_favail < min(disk.f_files, _MIN_FREE_INODES)


def _log_kept(path: Path, entry: Path, reason: Removal) -> None:
    log.log(
        logging.INFO if reason is Removal.DELETED else logging.WARNING, "%s is kept in %s (%s)", path, entry, reason
    )
