"""Warns when the store or the catalog of pushed images will be full within two weeks.

The samples are in the store, because masters have no data directory. Every master reads them, and the first to find
that a sample is due takes it.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec

from kybern import reasons, trends
from kybern.api.errors import StatusError
from kybern.client.store import (
    Compare,
    Put,
    StoreClient,
    StoreRefusedError,
    StoreUnavailableError,
    Target,
    prefix_end,
)
from kybern.config.models import MAX_IMAGES
from kybern.explain.control_plane import ControlPlane
from kybern.findings import STORE, Finding, Next, Severity
from kybern.formatting import argument, size
from kybern.problems import FindingSet
from kybern.struct import Frozen
from kybern.trends import Sample
from master.apiserver.server import ApiServer
from master.images.keys import IMAGES

log = logging.getLogger(__name__)

KEY = b"/kybern/growth"
INTERVAL = 300.0
# A sample of the store names this many resources, the largest.
_PARTS = 10


class _History(Frozen):
    store: Sequence[Sample] = ()
    images: Sequence[Sample] = ()


class GrowthCheck:
    """One for each master. `plane` asks the store's members for their state."""

    def __init__(self, server: ApiServer, store: StoreClient, plane: Callable[[], Awaitable[ControlPlane]]) -> None:
        self._server = server
        self._store = store
        self._plane = plane

    async def run(self) -> None:
        """Report the findings of `look`, until cancelled."""
        findings = FindingSet()
        while True:
            await asyncio.sleep(INTERVAL)
            try:
                findings.replace(await self.look())
            except (StatusError, StoreUnavailableError, StoreRefusedError) as error:
                log.debug("the store's growth is not measured now: %s", error)

    async def look(self) -> list[Finding]:
        """Take a sample if one is due, and return the warnings. Raises StatusError and the store's errors."""
        members = (await self._plane()).answering.values()
        used = max((member.used_bytes for member in members), default=0)
        quota = min((member.quota_bytes for member in members if member.quota_bytes), default=0)
        count = (await self._store.range(IMAGES, prefix_end(IMAGES), limit=1)).count
        history, revision = _History(), 0
        for pair in (await self._store.range(KEY)).items:
            history, revision = _decode(pair.value), pair.mod_revision
        if members and trends.is_due(history.store, now := self._server.clock.now().timestamp()):
            history = _History(
                trends.with_sample(history.store, Sample(now, used, await self._largest_resources())),
                trends.with_sample(history.images, Sample(now, count)),
            )
            await self._store.txn(
                [Compare(KEY, Target.MOD_REVISION, revision)], [Put(KEY, msgspec.json.encode(history))]
            )
        return [*(_of_store(history.store, quota - used) if quota else ()), *_of_catalog(history.images, count)]

    async def _largest_resources(self) -> Mapping[str, int]:
        sizes = {}
        for cache in self._server.cacher.caches:
            await asyncio.sleep(0)
            name = f"{cache.resource.plural}.{cache.resource.group}".removesuffix(".")
            sizes[name] = sum(len(entry.raw) for entry in cache.entries.values())
        return {name: sizes[name] for name in heapq.nlargest(_PARTS, sizes, key=sizes.__getitem__)}


def _decode(value: bytes) -> _History:
    try:
        return msgspec.json.decode(value, type=_History)
    except msgspec.MsgspecError as error:
        log.warning("the store's growth is measured anew, because its samples cannot be read: %s", error)
        return _History()


def _of_store(samples: Sequence[Sample], room: int) -> list[Finding]:
    if (forecast := trends.forecast(samples, room)) is None:
        return []
    part = f", above all through {forecast.part}" if forecast.part else ""
    cause = (
        f"The store will reach its quota {forecast.when}, and then refuses new objects: "
        f"it grows by {size(forecast.per_day)} a day{part}."
    )
    command = f"kubectl get {argument(forecast.part)} -A" if forecast.part else "sudo kybern store status"
    step = Next("Delete objects that are not needed, or raise quota_bytes in each store.yaml", command)
    return [Finding(reasons.STORE_FULL_SOON, cause, step, STORE, severity=Severity.WARNING)]


def _of_catalog(samples: Sequence[Sample], count: int) -> list[Finding]:
    if (forecast := trends.forecast(samples, MAX_IMAGES - count)) is None:
        return []
    cause = (
        f"The cluster will hold {MAX_IMAGES} pushed images {forecast.when}, and then refuses new names: "
        f"there are {forecast.per_day} more each day."
    )
    step = Next("Remove old builds", "kybern image remove --unused")
    return [Finding(reasons.IMAGE_CATALOG_FULL_SOON, cause, step, severity=Severity.WARNING)]
