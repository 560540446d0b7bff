"""Offers unused images to the disk's owner, but only those that the agent has pulled or run."""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from pathlib import Path

from typing_extensions import override

from kybern.clock import Clock
from node.agent.images.own_images import OwnImages
from node.agent.state.failures import ActionError
from node.disk.owner import Holder
from node.disk.policy import Amount, Item, Kind
from node.images import names
from node.runtime.interface import ContainerRuntimeError, Image, Runtime

log = logging.getLogger(__name__)

INTERVAL = 300.0
# An image that has just come is about to be used.
MIN_AGE = timedelta(minutes=2)
# A runtime that hangs holds the disk's owner up for no longer.
_RUNTIME_TIMEOUT = 30.0


def items_of(unused: Sequence[Image], last_used: Mapping[str, datetime], now: datetime) -> list[Item]:
    """Unused images as the disk's owner sees them. Pure."""
    ages = {image.id: now - last_used[image.id] for image in unused}
    kinds = {key: Kind.IMAGE if age >= MIN_AGE else Kind.RECENT_IMAGE for key, age in ages.items()}
    return [Item(kinds[i.id], i.id, Amount(i.size_bytes), ages[i.id].total_seconds()) for i in unused]


class ImageGC(Holder):
    """`run` notes every five minutes which images are in use."""

    def __init__(
        self,
        runtime: Runtime,
        clock: Clock,
        directory: Callable[[], Awaitable[Path]],
        own: OwnImages,
        after: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`directory` gives the runtime's folder of images, and `after` is called after each periodic look."""
        self._after = after
        self._own = own
        self._runtime = runtime
        self._clock = clock
        self._directory = directory
        # When an image was last seen in use, or first seen at all.
        self._last_used: dict[str, datetime] = {}

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            try:
                await self._unused()
                if self._after is not None:
                    await self._after()
            except (ContainerRuntimeError, ActionError, OSError) as failure:
                log.info("the use of images cannot be noted now: %s", failure)
            await asyncio.sleep(INTERVAL)

    @override
    async def folders(self) -> list[Path]:
        async with _asking_the_runtime():
            return [await self._directory()]

    @override
    async def offers(self, folder: Path) -> list[Item]:
        async with _asking_the_runtime():
            return await self._unused()

    @override
    async def remove(self, item: Item) -> bool:
        log.info("removing the image %s: its disk is low on space", item.key)
        async with _asking_the_runtime():
            try:
                await self._runtime.remove_image(item.key)
            except ContainerRuntimeError as failure:
                if failure.unavailable:
                    raise
                log.info("the image %s stays: %s", item.key, failure)
                return False
        return True

    async def _unused(self) -> list[Item]:
        now = self._clock.now()
        # Before the listing, so that an image that arrives meanwhile does not count as gone.
        known = await self._own.update()
        images = await self._runtime.images()
        containers = await self._runtime.containers()
        used = {c.image_id for c in containers} | {i.id for i in images for c in containers if c.image in i.tags}
        own = await self._own.update(add=used, remove=known - {image.id for image in images})
        images = [image for image in images if image.id in own or names.is_named_by_agent(image)]
        self._last_used = {i.id: now if i.id in used else min(now, self._last_used.get(i.id, now)) for i in images}
        return items_of([image for image in images if image.id not in used], self._last_used, now)


@asynccontextmanager
async def _asking_the_runtime() -> AsyncIterator[None]:
    """Turn the runtime's failures into OSError, as TimeoutError is one."""
    try:
        async with asyncio.timeout(_RUNTIME_TIMEOUT):
            yield
    except ContainerRuntimeError as failure:
        raise OSError(errno.EIO, str(failure)) from failure
