"""Growing a replicated volume, and comparing its copies. Neither decides which copy counts."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine

from msgspec.structs import replace

from kybern.api.helpers.replication import Replication
from kybern.clock import Clock, is_from_the_future
from node.volumes.replicated.drbd import Device, Status
from node.volumes.replicated.files import CopyFiles

_GROW_INTERVAL = 2.0


class Upkeep:
    """Asked whenever the protocol has nothing to do."""

    def __init__(self, device: Device, files: CopyFiles, clock: Clock) -> None:
        self._device = device
        self._files = files
        self._clock = clock
        # The sizes that the files and the file system are known to have.
        self._allocated = self._grown = 0
        self._verifying = False

    def news(self, record: Replication, node: str, status: Status) -> Replication | None:
        """The record with what has been done, if it lacks that."""
        if node != record.primary or not record.whole or status.activity not in ("Connected", "VerifyS"):
            self._verifying = False
            return None
        if self._grown > record.grown:
            return replace(record, grown=self._grown)
        if status.activity == "VerifyS":
            self._verifying = True
        elif not self._is_due(record):
            self._verifying = False
        elif self._verifying or record.verified is None:
            # New copies are equal.
            return replace(record, verified=self._clock.now(), differed=status.differing)
        return None

    def chore(
        self, record: Replication, node: str, status: Status, *, mounted: bool
    ) -> Coroutine[None, None, None] | None:
        """What is to be done next, if anything. It raises OSError."""
        if self._allocated < record.size > record.grown and not record.blank:
            return self._allocate(record.size)
        if node != record.primary or not (record.whole and mounted and status.activity == "Connected"):
            return None
        if status.differing:
            # The peer rejoins, and gets those blocks as the application has been reading them.
            return self._device.disconnect()
        # After a restore of the store, the device may be larger than the record says. A new copy would be too small.
        if record.size > record.grown or not self._grown:
            return self._grow(record)
        return self._verify() if self._is_due(record) else None

    def _is_due(self, record: Replication) -> bool:
        last, now = record.verified, self._clock.now()
        return (
            last is None or is_from_the_future(last, now) or (now - last).total_seconds() >= record.policy.verify_every
        )

    async def _allocate(self, size: int) -> None:
        await self._files.grow(size)
        self._allocated = size

    async def _grow(self, record: Replication) -> None:
        size = max(record.size, await self._device.size())
        if size == record.grown or await self._device.grow(size):
            self._grown = size
        else:
            await asyncio.sleep(_GROW_INTERVAL)

    async def _verify(self) -> None:
        await self._device.verify()
        self._verifying = True
