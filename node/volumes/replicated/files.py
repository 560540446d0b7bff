"""A copy's files: its data, DRBD's metadata, and what the node remembers of it. Methods raise OSError."""

from __future__ import annotations

import asyncio
import errno
import secrets
from pathlib import Path

import msgspec

from kybern.api.records.replication import FILES
from node.disk.policy import NEARLY_FULL_SHARE
from node.volumes.interface import SECTOR_SIZE, Host, MakeRoom

_MIB = 1 << 20


class DamagedCopyError(OSError):
    """A copy's files are readable, but their content is corrupt."""


class NoRoomError(OSError):
    """A copy does not fit on its disk, which lacks `missing` bytes."""

    def __init__(self, needed: int, room: int) -> None:
        usable = max(0, room)
        text = f"its disk has room for {usable >> 20} MiB, with a tenth kept free, and {needed >> 20} MiB are needed"
        super().__init__(errno.ENOSPC, text)
        self.missing = needed - room


class Memory(msgspec.Struct, frozen=True):
    """The content of a copy's file copy.json: its identity and history.

    The file is written once the copy's other files are complete.
    """

    identity: str
    # The latest term that the node has seen, and its primary.
    term: int = 0
    primary: str = ""
    # The uid of the PersistentVolume. Empty if it has not been noted yet.
    volume: str = ""
    # The uids of the claims whose data the copy has held, the newest last.
    claims: tuple[str, ...] = ()
    # The copy has been the only current copy, and no peer has caught up with it since.
    alone: bool = False
    # DRBD's bitmap UUID when the copy last went on alone.
    base: int = 0
    # A revision of the store in whose epoch the node has confirmed the record, and the node that had the other copy.
    # Stored (0.6.0): it noted neither, and its copies take the first record that they see as confirmed.
    revision: int = 0
    partner: str = ""


def metadata_size(size: int) -> int:
    """Return the size of DRBD's metadata for a volume of `size` bytes: a bit for each 4 KiB, and the activity log."""
    return (size // (8 * 4096) // _MIB + 2) * _MIB


class CopyFiles:
    """Creates, grows and reads the files in the folder of one copy: its data, DRBD's metadata and copy.json.

    Copies on one disk share the lock `allocating`, or each would count on the same free space.
    """

    def __init__(
        self, host: Host, folder: str, allocating: asyncio.Lock | None = None, make_room: MakeRoom | None = None
    ) -> None:
        self._make_room = make_room
        self._host = host
        self._allocating = allocating or asyncio.Lock()
        self.folder = folder
        self.data, self.metadata, self.mount_point = (f"{folder}/{name}" for name in ("data", "metadata", "mount"))
        self._memory = f"{folder}/copy.json"
        # This file has text while a copy is being made. That tells an interrupted attempt from a lost memory.
        self._creating = f"{folder}/creating"

    async def memory(self) -> Memory | None:
        """Read the copy's identity and history from copy.json. Return None if there is no copy."""
        if not (text := await self._host.read(self._memory)):
            return None
        try:
            return msgspec.json.decode(text, type=Memory)
        except msgspec.DecodeError as error:
            raise DamagedCopyError(errno.EINVAL, f"{self._memory} is damaged: {error}") from error

    async def exist(self) -> bool:
        """Whether the data file and the metadata file exist, and `create` has finished."""
        if await self._host.read(self._creating):
            return False
        return not (await self._host.run("test", "-f", self.data, "-a", "-f", self.metadata, check=False)).returncode

    async def may_hold_data(self) -> bool:
        """Whether there is a data file, other than that of an interrupted `create`."""
        if await self._host.read(self._creating):
            return False
        return not (await self._host.run("test", "-e", self.data, check=False)).returncode

    async def remember(self, memory: Memory) -> None:
        """Write the copy's identity and history to copy.json."""
        # The padding lets the file change on a full disk. A copy that had missed a term or a partner there would trust
        # a restored record, and serve older data.
        await self._host.write(self._memory, msgspec.json.encode(memory).ljust(SECTOR_SIZE).decode())

    async def probe(self) -> None:
        """Test the disk with a small durable write. A full disk does not count as a failure."""
        try:
            await self._host.write(f"{self.folder}/probe", "written")
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise

    async def create(self, minor: int, size: int, volume_uid: str = "") -> Memory:
        """Make an empty copy. An earlier copy must have been discarded."""
        if await self.may_hold_data():
            raise FileExistsError(errno.EEXIST, f"{self.data} exists already")
        run = self._host.run
        # The parent keeps the host's users out, as it does for other volumes.
        await run("mkdir", "-p", "-m", "700", self.folder.rpartition("/")[0], self.folder, self.mount_point)
        await run("ln", "-sfn", f"mount/{FILES}", f"{self.folder}/{FILES}")
        await self._host.write(self._creating, "yes")
        await self._allocate(size, size)
        await run("drbdmeta", "--force", str(minor), "v08", self.metadata, "flex-external", "create-md")
        await run("sync", "--file-system", self.folder)
        memory = Memory(secrets.token_hex(8), volume=volume_uid)
        await self.remember(memory)
        await self._host.write(self._creating, "")
        return memory

    async def grow(self, size: int) -> None:
        """Enlarge the data and metadata files for a volume of `size` bytes, and resize their loop devices."""
        if (present := int((await self._host.run("stat", "--format=%s", self.data)).stdout)) < size:
            await self._allocate(size, size - present)
        for file in (self.metadata, self.data):
            for device in await self.loops_of(file):
                await self._host.run("losetup", "--set-capacity", device)

    async def _allocate(self, size: int, more: int) -> None:
        """Allocate the data and metadata files for `size` bytes, or raise NoRoomError if `more` bytes do not fit.

        All blocks are reserved at once, so a disk that fills up later does not fail the copy.
        """
        async with self._allocating:
            free, reserve = await self._space()
            if more > free - reserve and self._make_room is not None:
                await self._make_room(Path(self.folder), more + reserve)
                free, reserve = await self._space()
            if more > free - reserve:
                raise NoRoomError(more, free - reserve)
            await self._host.run("fallocate", "--length", str(metadata_size(size)), self.metadata)
            await self._host.run("fallocate", "--length", str(size), self.data)

    async def _space(self) -> tuple[int, int]:
        """The disk's free bytes, and how many of them must stay free."""
        said = await self._host.run("stat", "--file-system", "--format=%S %b %a", self.folder)
        unit, total, free = map(int, said.stdout.split())
        return unit * free, int(unit * total * NEARLY_FULL_SHARE)

    async def loops_of(self, file: str) -> list[str]:
        """The loop devices of a file."""
        return (await self._host.run("losetup", "--noheadings", "--output=NAME", "--associated", file)).stdout.split()
