"""A node's trash on real files, on a disk whose sizes are made up."""

import asyncio
from contextlib import suppress

from kybern.api import errors
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.types.base import ObjectMeta
from kybern.clock import LoopClock
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from kybern.config.rules import thresholds
from kybern.formats.trash import FOLDER, Claim, Removal, entries_in
from node.disk.owner import DiskOwner
from node.disk.space import Space
from node.volumes.interface import run_inline
from node.volumes.trash import Trash
from node.volumes.trash_keeper import TrashKeeper

TTL = 1800


def bound(name, path):
    spec = {"hostPath": {"path": str(path)}, "persistentVolumeReclaimPolicy": "Delete"}
    return StorageObject(metadata=ObjectMeta(name), spec=spec, status={"phase": "Bound"})


class Disk:
    """It has 100 bytes and 100 inodes. A file `rows` takes its size in bytes, and 10 inodes."""

    def __init__(self, root):
        # What is free without those files.
        self.root, self.free_bytes, self.free_inodes = root, 100, 100
        self.trash = Trash(root / "node", LoopClock())
        # What the cluster's records have for this node; None while no master answers.
        self.volumes = []

    def usage(self, path):
        sizes = [file.stat().st_size for file in path.rglob("rows")]
        return sum(sizes), 10 * len(sizes)

    async def space(self, _):
        size, inodes = self.usage(self.root)
        return Space(1, self.free_bytes - size, 100, self.free_inodes - inodes, 100)

    async def records(self, _):
        if self.volumes is None:
            raise errors.unavailable("no master answers")
        return self.volumes

    def keeper(self, ttl=TTL, eviction=None):
        """As after a start of the agent."""
        settings = LiveSettings(Cluster(volumes_dir=str(self.root), volume_trash_ttl=ttl))
        owner = DiskOwner(thresholds.parse("", eviction or {}), self.space)
        return TrashKeeper(self.root / "node", settings, owner, self.records, LoopClock(), run_inline, self.usage)

    def discard(self, name, reason=Removal.DELETED, content=bytes(10), claim=None):
        (self.root / name).mkdir()
        (self.root / name / "rows").write_bytes(content)
        return self.trash.discard(self.root / name, reason, claim or Claim(f"shop/{name}"))

    async def fill(self):
        self.discard("aside", Removal.UNKNOWN)
        for name in ("old", "middle", "new"):
            await asyncio.sleep(1)
            self.discard(name)

    def names(self):
        return {entry.data.name for entry in entries_in(self.root / FOLDER)}


async def run_for(keeper, seconds):
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.gather(keeper.run(), keeper.disk.run()), seconds)
