"""Leader election with a Lease: at most one process acts, and it stops before another can start.

The holder renews well before expiry. It measures from just before it sent the renewal, on a clock that keeps running
while the process is stopped, and steps down `margin` before anyone can take over. Candidates measure from when they saw
the Lease change, so wall clocks are never compared. In addition, every write carries the leader's `Fence`, which the
store's transaction checks.

A holder that can reach the store renews without a write. It attaches the Lease to a store lease of the same duration
and keeps that alive; when it stops, the store deletes the Lease. The Lease itself is rewritten rarely and states a
duration that covers this, so candidates of any kind and version wait until it is gone.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from kybern.api import resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Lease
from kybern.api.types.base import decode
from kybern.client.fenced import LeadershipLostError
from kybern.client.interface import Client, Fence
from kybern.client.store import StoreClient, StoreRefusedError, StoreUnavailableError
from kybern.clock import Clock, rfc3339_micro, until_tick
from kybern.key import Key

log = logging.getLogger(__name__)

# Seconds between two writes of a Lease that is attached to a store lease.
_REWRITE_INTERVAL = 120
_FAILURES = (StatusError, StoreUnavailableError, StoreRefusedError)


@dataclass
class Leadership:
    """One leadership term. Every write during it must carry `fence`."""

    _fence: Fence
    _clock: Clock
    _until: float

    def fence(self) -> Fence:
        """The fence for this term.

        Raises:
            LeadershipLostError: when the lease may have passed to another by now.
        """
        if self._clock.monotonic() >= self._until:
            raise LeadershipLostError
        return self._fence

    @property
    def remaining(self) -> float:
        """Seconds until this process must stop acting, unless it renews."""
        return self._until - self._clock.monotonic()

    def extend(self, until: float) -> None:
        """The lease was renewed."""
        self._until = until


class LeaderElector:
    """Takes part in the election for one Lease. `extension` gives seconds that each renewal adds to `duration`.

    `store` is for masters, whose Leases are in `kube-system`. Without it, each renewal writes the Lease.
    """

    def __init__(
        self,
        client: Client,
        lease: Key,
        identity: str,
        clock: Clock,
        *,
        duration: float,
        renew: float | None = None,
        extension: Callable[[], float] = lambda: 0.0,
        store: StoreClient | None = None,
    ) -> None:
        self._store = store
        # The store lease with its TTL, and when the write began that is known to have attached the Lease to it.
        self._store_lease, self._ttl, self._attached_at = 0, 0, -math.inf
        # The count outlives a Lease that the store deletes.
        self._transitions = -1
        self._acquire_time = ""
        self._client = client
        self._lease = lease
        self._identity = identity
        self._clock = clock
        self._minimum = self._duration = duration
        self._extension = extension
        self._renew = renew if renew is not None else duration / 5
        # Gap between stepping down and a takeover: covers in-flight requests and clock drift.
        self._margin = duration / 5
        self._seen: tuple[str, float] = ("", 0.0)
        # The Lease as it was last read, and the store's revision before that.
        self._last_read: tuple[int, Lease | None] | None = None

    async def run(self, lead: Callable[[Leadership], Awaitable[None]]) -> None:
        """Campaign forever; run `lead` while leading and cancel it when leadership is lost."""
        while True:
            leadership = await self._campaign()
            log.info("%s leads %s", self._identity, self._lease)
            try:
                await self._lead(leadership, lead)
            finally:
                await self._release()
            log.info("%s no longer leads %s", self._identity, self._lease)

    async def _campaign(self) -> Leadership:
        while True:
            with contextlib.suppress(*_FAILURES):
                if (leadership := await self._try_acquire()) is not None:
                    return leadership
            await asyncio.sleep(self._renew)

    async def _try_acquire(self) -> Leadership | None:
        before = self._clock.monotonic()
        self._duration = self._minimum + self._extension()
        lease = await self._read()
        if lease is None:
            await self._prepare_store_lease()
            first = self._document(self._identity, self._transitions + 1)
            return self._begin(await self._client.create(resources.LEASES, first, self._lease.namespace), before)
        self._transitions = lease.spec.lease_transitions
        version = lease.metadata.resource_version
        if self._seen[0] != version:
            # After the read: the holder may have renewed while it was under way.
            self._seen = (version, self._clock.monotonic())
        held = lease.spec.holder_identity not in ("", self._identity)
        if held and before < self._seen[1] + (lease.spec.lease_duration_seconds or self._duration):
            return None
        # We hold the Lease from an earlier term: clear the holder first to get a new fence.
        if lease.spec.holder_identity == self._identity:
            document = await self._write(lease.metadata.resource_version, "", lease.spec.lease_transitions)
            version = decode(document, Lease).metadata.resource_version
        await self._prepare_store_lease()
        document = await self._write(version, self._identity, lease.spec.lease_transitions + 1)
        return self._begin(document, before)

    def _begin(self, document: bytes, before: float) -> Leadership:
        self._version = decode(document, Lease).metadata.resource_version
        self._transitions = decode(document, Lease).spec.lease_transitions
        self._attached_at = before
        fence = Fence(self._lease.namespace, self._lease.name, int(self._version))
        return Leadership(fence, self._clock, before + self._duration - self._margin)

    async def _lead(self, leadership: Leadership, lead: Callable[[Leadership], Awaitable[None]]) -> None:
        work = asyncio.ensure_future(lead(leadership))
        keeper = asyncio.ensure_future(self._renew_loop(leadership))
        try:
            await asyncio.wait({work, keeper}, return_when=asyncio.FIRST_COMPLETED)
            if work.done() and not work.cancelled():
                work.result()
        finally:
            for task in (work, keeper):
                task.cancel()
            await asyncio.gather(work, keeper, return_exceptions=True)

    async def _renew_loop(self, leadership: Leadership) -> None:
        """Keep renewing; return when renewals have failed for too long."""
        while True:
            await asyncio.sleep(min(until_tick(self._renew), max(leadership.remaining, 0.0)))
            if leadership.remaining <= 0:
                log.warning("%s could not renew %s in time", self._identity, self._lease)
                return
            before = self._clock.monotonic()
            self._duration = self._minimum + self._extension()
            # A shorter duration counts once it is stored, even if the answer is lost.
            leadership.extend(before + min(leadership.remaining, self._duration - self._margin))
            try:
                async with asyncio.timeout(leadership.remaining):
                    if not await self._renew_once(before):
                        log.warning("%s could not renew %s: it has expired or was deleted", self._identity, self._lease)
                        return
            except (TimeoutError, StoreUnavailableError, StoreRefusedError):
                continue
            except StatusError as error:
                if error.reason in (Reason.CONFLICT, Reason.NOT_FOUND) and not await self._is_holder():
                    return
                continue
            leadership.extend(before + self._duration - self._margin)

    async def _renew_once(self, now: float) -> bool:
        """Renew for the current duration; False if the Lease is gone."""
        if self._store is not None:
            alive, revision = await _keep_alive_with_revision(self._store, self._store_lease)
            # Also after a restore from a backup that is older than this store lease.
            if not alive:
                return False
            if self._ttl != math.ceil(self._duration):
                await self._prepare_store_lease()
            elif now < self._attached_at + _REWRITE_INTERVAL:
                # Somebody may have edited or deleted it.
                if (lease := await self._read_at(revision)) is None:
                    return False
                if lease.metadata.resource_version == self._version:
                    return True
        self._attached_at = -math.inf
        document = await self._write(self._version, self._identity, self._transitions)
        self._version, self._attached_at = decode(document, Lease).metadata.resource_version, now
        return True

    async def _prepare_store_lease(self) -> None:
        """Have a store lease that lasts for the current duration from now."""
        ttl = math.ceil(self._duration)
        if self._store is not None and (ttl != self._ttl or not await self._store.lease_keep_alive(self._store_lease)):
            self._store_lease, self._ttl = await self._store.lease_grant(ttl), ttl

    async def _is_holder(self) -> bool:
        """After a conflict: an earlier renewal may have been stored although its answer was lost."""
        with contextlib.suppress(StatusError):
            lease = await self._get()
            if lease is None or lease.spec.holder_identity != self._identity:
                return False
            if lease.spec.lease_transitions != self._transitions:
                return False
            self._version = lease.metadata.resource_version
        return True

    async def _release(self) -> None:
        """Release the lease so that a successor need not wait for it to expire. Best effort."""
        with contextlib.suppress(StatusError, TimeoutError):
            async with asyncio.timeout(1.0):
                await self._write(self._version, "", self._transitions)

    async def _read(self) -> Lease | None:
        return await (self._get() if self._store is None else self._read_at(await self._store.revision()))

    async def _read_at(self, revision: int) -> Lease | None:
        """The Lease as of a revision that the store has just named, or later. An idle cluster's stays the same."""
        if self._last_read is None or self._last_read[0] != revision:
            self._last_read = revision, await self._get()
        return self._last_read[1]

    async def _get(self) -> Lease | None:
        try:
            return decode(await self._client.get(resources.LEASES, self._lease.name, self._lease.namespace), Lease)
        except StatusError as error:
            if error.reason == Reason.NOT_FOUND:
                return None
            raise

    async def _write(self, version: str, holder: str, transitions: int) -> bytes:
        document = self._document(holder, transitions)
        document["metadata"]["resourceVersion"] = version
        return await self._client.update(resources.LEASES, self._lease.name, document, self._lease.namespace)

    def _document(self, holder: str, transitions: int) -> dict[str, Any]:
        now = rfc3339_micro(self._clock.now())
        if transitions != self._transitions:
            self._acquire_time = now
        metadata: dict[str, Any] = {"name": self._lease.name, "namespace": self._lease.namespace}
        # Whole seconds on the wire, rounded up: the others may only wait longer than we act.
        seconds = math.ceil(self._duration)
        if holder and self._store_lease:
            metadata["annotations"] = {wellknown.STORE_LEASE: str(self._store_lease)}
            seconds += _REWRITE_INTERVAL
        return {
            "apiVersion": resources.LEASES.api_version,
            "kind": resources.LEASES.kind,
            "metadata": metadata,
            "spec": {
                "holderIdentity": holder,
                "leaseDurationSeconds": seconds,
                "acquireTime": self._acquire_time or now,
                "renewTime": now,
                "leaseTransitions": transitions,
            },
        }


async def _keep_alive_with_revision(store: StoreClient, lease: int) -> tuple[bool, int]:
    """Renew a store lease and read the store's revision. Side by side, they take one message to the store."""
    renewal = asyncio.ensure_future(store.lease_keep_alive(lease))
    try:
        revision = await store.revision()
        return await renewal, revision
    finally:
        if not renewal.cancel() and not renewal.cancelled():
            # Both have failed, perhaps, and one error says it all.
            renewal.exception()
