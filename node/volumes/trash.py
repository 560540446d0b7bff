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
from datetime import datetime, timedelta
from pathlib import Path

import msgspec

from kybern import atomic_file, presence
from kybern.api.helpers.volume_binding import StorageObject, claim_key, host_path_of
from kybern.api.records.backups import namespace_uids
from kybern.api.records.replication import FOLDER_SUFFIX
from kybern.api.records.routes.volume_trash import EPHEMERAL_CLAIM
from kybern.api.syntax.file_names import FileName, below
from kybern.clock import Clock
from kybern.formats.trash import (
    FOLDER,
    INDEX,
    PURGING,
    RECORD,
    UNDELETED,
    Claim,
    Entry,
    Record,
    Removal,
    indexed_folders,
    read_record,
    undeleted_in,
)
from node.disk.policy import Hold
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.interface import Host, run_in_thread

log = logging.getLogger(__name__)

# A disk with less than this may be unable to take an entry's folders and record.
_MIN_FREE_BYTES = 1 << 20
_MIN_FREE_INODES = 8
# The file of an entry that a transfer holds. It is empty for a firm hold, so that a full disk can take it.
_HOLD = "hold"
_SOFT = b"soft"
# The file in the agent's data directory with the claims whose files have gone before their time.
_LOSSES = "trash-losses.json"
_MAX_LOSSES = 100
# A loss is reported for this long.
LOSS_PERIOD = timedelta(days=1)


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
        replaced=False,
        namespace_uid=volume.metadata.annotations.get(namespace_uids.NAMESPACE_UID, ""),
    )


class Trash:
    """The trash folders of a node. Methods raise OSError."""

    def __init__(self, data_dir: Path, clock: Clock) -> None:
        self._data_dir = data_dir
        self._index = data_dir / INDEX
        self._clock = clock

    def discard(self, path: Path, reason: Removal, claim: Claim | None = None, hold: Hold = Hold.NONE) -> Path | None:
        """Remove a volume's directory and its marks. Returns the entry, if the data is kept. Blocks."""
        if (origin := identity.origin_of(path)) is not None and os.path.lexists(path):
            if presence.exists(origin.parent / RECORD):
                return _put_back(path, origin)
            reason = Removal.UNVERIFIED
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
            set_hold(entry, hold)
            path.rename(entry / path.name)
        except OSError as error:
            with suppress(OSError):
                (entry / RECORD).unlink(missing_ok=True)
                set_hold(entry, Hold.NONE)
                entry.rmdir()
            # Deleting a claim must free a full disk.
            if reason is Removal.DELETED and hold is Hold.NONE and (error.errno == errno.EDQUOT or _is_full(path)):
                self.discard(path, Removal.ERASED)
                self.note_loss(claim.key if claim else path.name)
                return None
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
                await self.discard_copy(host, folder, Removal.ERASED)
                await run_in_thread(lambda: self.note_loss(claim.key if claim else path.name))
                return None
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

    def tidy(self, folder: Path, retention: float) -> list[Path]:
        """Finish the interrupted purges in a trash folder, and return the undeleted entries that it drops. Blocks."""
        dropped = []
        for mark in list(folder.glob(f"*/{PURGING}")):
            try:
                purge(mark.parent)
            except OSError as error:
                log.warning("%s cannot be purged yet: %s", mark.parent, error)
        for entry in undeleted_in(folder):
            is_over = entry.record is not None and (self._clock.now() - entry.record.time).total_seconds() > retention
            # The data can come back only while its directory is unconfirmed.
            if is_over and identity.is_confirmed(target_of(entry)) and not presence.exists(entry.data):
                purge(entry.folder)
                dropped.append(entry.folder)
        return dropped

    def note_loss(self, claim: str) -> None:
        """Note that the deleted files of a claim have gone before their time. Blocks, and raises nothing."""
        losses = [*self.losses(), (claim, self._clock.now())][-_MAX_LOSSES:]
        try:
            atomic_file.write(self._data_dir / _LOSSES, msgspec.json.encode(losses))
        except OSError as error:
            log.warning("the deleted files of %s have gone before their time, which cannot be noted: %s", claim, error)

    def losses(self) -> list[tuple[str, datetime]]:
        """The claims of `note_loss` within `LOSS_PERIOD`, each with its time. Blocks, and raises nothing."""
        try:
            losses = msgspec.json.decode((self._data_dir / _LOSSES).read_bytes(), type=list[tuple[str, datetime]])
        except (OSError, msgspec.MsgspecError):
            return []
        return [(claim, time) for claim, time in losses if abs(self._clock.now() - time) < LOSS_PERIOD]


def superseded_entry(volume_uid: str) -> str:
    """The name of the entry for a volume's old copy. It is derived, so that no crash can lose track of the entry."""
    return f"old-{hashlib.sha256(volume_uid.encode()).hexdigest()[:16]}"


def is_copy(entry: Entry) -> bool:
    """Whether an entry holds a copy of a replicated volume. A local volume's name also has a namespace."""
    return entry.data.name.endswith(FOLDER_SUFFIX) and entry.data.name.count("_") == 1


def set_aside(entry: Entry) -> None:
    """Turn deleted data into data that stays until an administrator purges it. Blocks."""
    if entry.record is not None and presence.is_dir(entry.data) and not presence.exists(entry.folder / PURGING):
        record = msgspec.structs.replace(entry.record, reason=Removal.UNKNOWN)
        atomic_file.write(entry.folder / RECORD, msgspec.json.encode(record))
        _log_kept(Path(record.path), entry.folder, record.reason)


def set_hold(entry: Path, hold: Hold) -> None:
    """Note durably how an entry is held. Blocks."""
    if hold is Hold.NONE:
        (entry / _HOLD).unlink(missing_ok=True)
    else:
        # A write that is cut short leaves a firm hold.
        (entry / _HOLD).write_bytes(_SOFT if hold is Hold.SOFT else b"")
        atomic_file.sync_directory(entry)


def hold_of(entry: Entry) -> Hold | None:
    """How an entry is held; None if it is not a deleted claim any more. Blocks."""
    if not presence.is_dir(entry.data) or not Entry(entry.data, read_record(entry.folder)).is_deleted:
        return None
    try:
        return Hold.SOFT if (entry.folder / _HOLD).read_bytes() == _SOFT else Hold.FIRM
    except FileNotFoundError:
        return Hold.NONE


def undelete(entry: Entry, path: Path, new_identity: str) -> None:
    """Rename an entry's data to a transfer's target. Until that is confirmed, `discard` puts it back. Blocks."""
    if os.path.lexists(path) or presence.exists(entry.folder / PURGING):
        raise OSError(errno.EEXIST, "the directory exists already, or the entry is being purged", str(path))
    atomic_file.write(entry.folder / UNDELETED, os.fsencode(path))
    # The parent's mode keeps the host's users out of the volume.
    atomic_file.make_directories(path.parent, mode=0o700)
    identity.mark_unconfirmed(path, entry.data)
    entry.data.rename(path)
    atomic_file.sync_directory(entry.folder)
    identity.write(path, new_identity)
    log.info("%s is undeleted as %s", entry.data, path)


def target_of(entry: Entry) -> Path:
    """The directory to which an undeleted entry has given its data. Blocks."""
    return Path(os.fsdecode((entry.folder / UNDELETED).read_bytes()))


def unconfirmed_in(folder: Path) -> list[Entry]:
    """The undeleted entries of a trash folder that `discard` would put back. Blocks."""
    return [entry for entry in undeleted_in(folder) if identity.origin_of(target_of(entry)) == entry.data]


def _put_back(path: Path, origin: Path) -> Path:
    """Undo `undelete`, and return the entry."""
    path.rename(origin)
    atomic_file.sync_directory(origin.parent)
    for mark in (*identity.marks_of(path), origin.parent / UNDELETED):
        mark.unlink(missing_ok=True)
    if (record := read_record(origin.parent)) is not None and record.identity:
        identity.write(origin, record.identity)
    log.info("%s is back in the trash as %s", path, origin)
    return origin.parent


def purge(entry: Path) -> None:
    """Delete an entry. It is marked first, so that nobody takes what a crash leaves for the whole data. Blocks."""
    with suppress(FileNotFoundError):
        if presence.exists(entry / RECORD):
            # Unlike a new file, this needs no room.
            (entry / RECORD).rename(entry / PURGING)
        else:
            (entry / PURGING).touch()
        atomic_file.sync_directory(entry)
        for data in [path for path in entry.iterdir() if presence.is_dir(path)]:
            tree.remove(data)
        tree.remove(entry)


def _is_full(path: Path) -> bool:
    disk = os.statvfs(path)
    return disk.f_bavail * disk.f_frsize < _MIN_FREE_BYTES or disk.f_favail < min(disk.f_files, _MIN_FREE_INODES)


def _log_kept(path: Path, entry: Path, reason: Removal) -> None:
    log.log(
        logging.INFO if reason is Removal.DELETED else logging.WARNING, "%s is kept in %s (%s)", path, entry, reason
    )
