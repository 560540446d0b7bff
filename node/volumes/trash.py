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
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.clock import Clock
from kybern.formats.trash import FOLDER, INDEX, RECORD, Record, Removal, indexed_folders
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.interface import Host

log = logging.getLogger(__name__)


class Trash:
    """The trash folders of a node. Methods raise OSError."""

    def __init__(self, data_dir: Path, clock: Clock) -> None:
        self._data_dir = data_dir
        self._index = data_dir / INDEX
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
        return indexed_folders(self._data_dir)
