"""Removes unused images when the disk runs full, but only those that the agent has pulled or run."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from datetime import datetime, timedelta

from kybern.clock import Clock
from node.agent.images.own_images import OwnImages
from node.agent.state.failures import ActionError
from node.images import names
from node.runtime.interface import ContainerRuntimeError, Image, Runtime

log = logging.getLogger(__name__)

INTERVAL = 300.0
# Above the first share of the disk images are removed until the second is reached.
HIGH_THRESHOLD = 0.85
LOW_THRESHOLD = 0.80
# An image that has just come is about to be used.
MIN_AGE = timedelta(minutes=2)

# Used and total bytes of the file system that holds the images.
Usage = Callable[[], Awaitable[tuple[int, int]]]


def images_to_remove(
    images: Sequence[Image], used: Collection[str], last_used: dict[str, datetime], now: datetime, to_free: int
) -> list[Image]:
    """The images to remove: those that were used longest ago first, until enough is freed. Pure."""
    candidates = [i for i in images if i.id not in used and now - last_used.get(i.id, now) >= MIN_AGE]
    chosen = []
    for image in sorted(candidates, key=lambda i: (last_used[i.id], i.id)):
        if to_free <= 0:
            break
        chosen.append(image)
        to_free -= image.size_bytes
    return chosen


class ImageGC:
    """`run` looks every five minutes."""

    def __init__(
        self,
        runtime: Runtime,
        clock: Clock,
        usage: Usage,
        own: OwnImages,
        after: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`after` is called after each periodic look."""
        self._after = after
        self._own = own
        self._runtime = runtime
        self._clock = clock
        self._usage = usage
        # When an image was last seen in use, or first seen at all.
        self._last_used: dict[str, datetime] = {}
        self._wake = asyncio.Event()

    def wake(self) -> None:
        """Look now, because a disk is filling up."""
        self._wake.set()

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            self._wake.clear()
            try:
                await self.collect()
                if self._after is not None:
                    await self._after()
            except (ContainerRuntimeError, ActionError) as failure:
                log.info("images are not cleaned up now: %s", failure)
            except OSError as error:
                log.warning("the disk's usage cannot be read: %s", error)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(INTERVAL):
                    await self._wake.wait()

    async def collect(self, *, everything: bool = False) -> None:
        """Look once; with `everything` all of the agent's unused images go, however full the disk is."""
        now = self._clock.now()
        # Before the listing, so that an image that arrives meanwhile does not count as gone.
        known = await self._own.update()
        images = await self._runtime.images()
        containers = await self._runtime.containers()
        used = {c.image_id for c in containers} | {i.id for i in images for c in containers if c.image in i.tags}
        own = await self._own.update(add=used, remove=known - {image.id for image in images})
        images = [image for image in images if image.id in own or names.is_named_by_agent(image)]
        self._last_used = {i.id: now if i.id in used else min(now, self._last_used.get(i.id, now)) for i in images}
        taken, total = await self._usage()
        if not total or (taken < total * HIGH_THRESHOLD and not everything):
            return
        for image in images_to_remove(
            images, used, self._last_used, now, total if everything else int(taken - total * LOW_THRESHOLD)
        ):
            log.info("removing the image %s: the disk is %d %% full", image.tags or image.id, 100 * taken // total)
            try:
                await self._runtime.remove_image(image.id)
            except ContainerRuntimeError as failure:
                if failure.unavailable:
                    raise
                log.info("the image %s stays: %s", image.tags or image.id, failure)
