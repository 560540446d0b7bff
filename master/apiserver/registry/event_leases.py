"""Store leases that expire Events. All events of one time slot share a lease."""

from __future__ import annotations

import asyncio
import math

from kybern.api import resources
from kybern.api.resources import Resource
from kybern.client.store import StoreClient
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from master.storage.store import store_errors

_MAX_SLOT_SECONDS = 60.0


class EventLeases:
    """Gives out leases that last `event_ttl` seconds and at most a slot longer."""

    def __init__(self, store: StoreClient, settings: LiveSettings, clock: Clock) -> None:
        self._store = store
        self._settings = settings
        self._clock = clock
        # The TTL and the time slot of the present lease.
        self._slot: tuple[float, int] | None = None
        self._lease = 0
        self._lock = asyncio.Lock()

    async def lease_for(self, resource: Resource) -> int:
        """The lease to store an object with; 0 for everything but Events.

        Raises:
            StatusError: 503 when the store does not answer.
        """
        if resource != resources.EVENTS:
            return 0
        ttl = self._settings.current.event_ttl
        length = min(_MAX_SLOT_SECONDS, ttl / 10)
        slot = ttl, math.floor(self._clock.monotonic() / length)
        async with self._lock:
            if slot != self._slot:
                with store_errors():
                    self._lease = await self._store.lease_grant(math.ceil(ttl + length))
                self._slot = slot
            return self._lease

    def forget(self) -> None:
        """The present lease has ended before its time: the store was restored, or its clock jumped."""
        self._slot = None
