"""Reads and writes the keys below /kybern/alerts/: the alerts, the sender's lock, and masters' planned absences.

They are not API objects: a broken admission webhook must not keep its own alert from being recorded.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Iterable, Mapping

import msgspec

from kybern.client.store import (
    Compare,
    Delete,
    KeyValue,
    Put,
    StoreClient,
    StoreRefusedError,
    StoreUnavailableError,
    Target,
    prefix_end,
)
from kybern.clock import Clock
from kybern.struct import replace
from master.alerts.election import Access
from master.alerts.model import Alert

log = logging.getLogger(__name__)

PREFIX = b"/kybern/alerts/"
_ALERTS = PREFIX + b"state/"
_ABSENT = PREFIX + b"absent/"
_LOCK = PREFIX + b"sender"
LOCK_TTL = 15
_STORE_TIMEOUT = 4.0


class Ledger:
    """One master's write-back cache of the alerts in the store, and its access to the sender's lock.

    Changes take effect locally at once, and are saved when the store accepts writes. No method raises when the store
    fails, or waits longer than a few seconds for one request.
    """

    def __init__(self, store: StoreClient, name: str, clock: Clock) -> None:
        self._store = store
        self._name = name
        self._clock = clock
        self.stored: dict[str, Alert] = {}
        self.unsaved: dict[str, Alert] = {}
        # The masters that have announced a planned absence.
        self.absent: set[str] = set()
        self._revisions: dict[str, int] = {}
        self._forgotten: set[str] = set()
        self._lock: KeyValue | None = None
        self._lease, self._held_until = 0, -math.inf
        # Reads and writes are serialized, because a read that overtakes a write would bring back the old state.
        self._turn = asyncio.Lock()

    @property
    def alerts(self) -> dict[str, Alert]:
        """All alerts, by key."""
        alerts = self.stored | self.unsaved
        return {key: alert for key, alert in alerts.items() if key not in self._forgotten}

    def update(self, alerts: Mapping[str, Alert]) -> None:
        """Replace all alerts in memory. `save` writes the differences to the store."""
        before = self.alerts
        for key in before.keys() - alerts.keys():
            self.unsaved.pop(key, None)
            self._forgotten.add(key)
        for key, alert in alerts.items():
            if alert != before.get(key):
                self.put(alert)

    def put(self, alert: Alert) -> None:
        """Add or replace an alert in memory, and increase its version."""
        self.unsaved[alert.key] = replace(alert, version=self._version(alert.key) + 1)
        self._forgotten.discard(alert.key)

    def adopt(self, alerts: Iterable[Alert]) -> None:
        """Take over another master's unsaved changes, where they are newer."""
        for alert in alerts:
            if alert.version > self._version(alert.key):
                self.unsaved[alert.key] = alert
                self._forgotten.discard(alert.key)

    def _version(self, key: str) -> int:
        """Return the version of the alert with this key, or 0 if there is no such alert."""
        alert = self.unsaved.get(key) or self.stored.get(key)
        return 0 if alert is None else alert.version

    async def read(self) -> bool:
        """Reload the alerts, the lock and the absences from the store. Return False if the store does not answer."""
        answered = False
        async with _ignoring_store_errors(), self._turn:
            self._load({pair.key: pair for pair in (await self._store.range(PREFIX, prefix_end(PREFIX))).items})
            answered = True
        return answered

    def _load(self, pairs: Mapping[bytes, KeyValue]) -> None:
        """Replace the cached state with the keys read from the store, and keep the unsaved changes that are newer."""
        self._lock = pairs.get(_LOCK)
        self.absent = {key.removeprefix(_ABSENT).decode() for key in pairs if key.startswith(_ABSENT)}
        stored, revisions = {}, {}
        for pair in (pair for key, pair in pairs.items() if key.startswith(_ALERTS)):
            key = pair.key.removeprefix(_ALERTS).decode()
            revisions[key] = pair.mod_revision
            if key in self.stored and self._revisions.get(key) == pair.mod_revision:
                stored[key] = self.stored[key]
                continue
            self._forgotten.discard(key)
            # An alert that cannot be decoded is sent again and overwritten.
            with contextlib.suppress(msgspec.DecodeError):
                stored[key] = msgspec.json.decode(pair.value, type=Alert)
        self.stored, self._revisions = stored, revisions
        self._forgotten &= stored.keys()
        self.unsaved = {k: a for k, a in self.unsaved.items() if k not in stored or a.version > stored[k].version}

    async def save(self) -> None:
        """Write the unsaved changes to the store, and stop if the store fails.

        An alert that another master has written in the meantime is not overwritten.
        """
        for key in [*self._forgotten, *self.unsaved]:
            if not await self._save(key):
                return

    async def _save(self, key: str) -> bool:
        """Write or delete one alert with compare-and-swap. Return whether the store answered."""
        where, answered = _ALERTS + key.encode(), False
        async with _ignoring_store_errors(), self._turn:
            unchanged = [Compare(where, Target.MOD_REVISION, self._revisions.get(key, 0))]
            if (alert := self.unsaved.get(key)) is not None:
                result = await self._store.txn(unchanged, [Put(where, msgspec.json.encode(alert))])
                if result.succeeded:
                    self.stored[key], self._revisions[key] = alert, result.revision
                    if self.unsaved.get(key) is alert:
                        del self.unsaved[key]
            elif key in self._forgotten and (await self._store.txn(unchanged, [Delete(where)])).succeeded:
                self.stored.pop(key, None)
                self._revisions.pop(key, None)
                self._forgotten.discard(key)
            answered = True
        return answered

    async def campaign(self) -> Access:
        """Reload from the store, renew or try to acquire the sender's lock, and return this master's access."""
        before = self._clock.monotonic()
        if not await self.read():
            # The lock is kept until it expires, so that a leader election in the store does not change the sender.
            return Access.HOLDS_LOCK if self._clock.monotonic() < self._held_until else Access.NONE
        if self._lock is not None and self._lock.lease != self._lease:
            self._held_until = -math.inf
            return Access.SEES_LOCK
        async with _ignoring_store_errors():
            if self._lock is None:
                self._held_until = -math.inf
                self._lease = await self._store.lease_grant(LOCK_TTL)
                take = [Put(_LOCK, self._name.encode(), self._lease, reserve=True)]
                if not (await self._store.txn([Compare(_LOCK, Target.VERSION, 0)], take)).succeeded:
                    return Access.SEES_LOCK
                self._held_until = before + LOCK_TTL
            elif await self._store.lease_keep_alive(self._lease):
                self._held_until = before + LOCK_TTL
        return Access.HOLDS_LOCK if self._clock.monotonic() < self._held_until else Access.READS

    async def resign(self) -> None:
        """Give up the lock, so that a successor need not wait."""
        if self._held_until > -math.inf:
            async with _ignoring_store_errors():
                await self._store.lease_revoke(self._lease)

    async def announce_absence(self, seconds: float) -> None:
        """Record in the store that this master has a planned absence. The record expires after `seconds`."""
        async with _ignoring_store_errors():
            lease = await self._store.lease_grant(math.ceil(seconds))
            await self._store.txn((), [Put(_ABSENT + self._name.encode(), b"", lease, reserve=True)])

    async def announce_return(self) -> None:
        """Delete the record of this master's planned absence from the store."""
        async with _ignoring_store_errors():
            await self._store.txn((), [Delete(_ABSENT + self._name.encode())])


@contextlib.asynccontextmanager
async def _ignoring_store_errors() -> AsyncIterator[None]:
    """Run a block with a timeout, and suppress the store's errors. The health checks report a failing store."""
    try:
        async with asyncio.timeout(_STORE_TIMEOUT):
            yield
    except (StoreUnavailableError, StoreRefusedError, TimeoutError) as error:
        log.debug("the store does not serve the alerts: %r", error)
