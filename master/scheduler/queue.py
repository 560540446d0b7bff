"""Pods that wait for a decision: in the order that a plugin gives, then by age; refused ones wait for a change."""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from kybern import backoff
from kybern.clock import Clock
from master.scheduler.plugins.base import Change, What
from master.scheduler.pods import PodInfo

INITIAL_BACKOFF = 1.0
MAX_BACKOFF = 10.0
# A refused pod is tried again after this even if nothing seems to have changed.
FLUSH_INTERVAL = 60.0
# Changes remembered for pods being scheduled; beyond this many, any change is assumed to have happened.
_MAX_CHANGES = 256

Order = Callable[[PodInfo], tuple[Any, ...]]
# Whether a change may help a pod that these plugins refused.
Wakes = Callable[[PodInfo, frozenset[str], Change], bool]
# Whether a kind of change matters to these plugins.
Concerns = Callable[[frozenset[str], What], bool]


@dataclass(slots=True)
class _Entry:
    info: PodInfo
    number: int
    attempts: int = 0
    # When its back-off is over, on the monotonic clock.
    ready: float = 0.0
    # When it is due, on the same clock; None while it is active or being decided.
    due: float | None = None
    # The queue's count of changes when its decision began.
    epoch: int = 0
    refused_by: frozenset[str] = frozenset()
    # Its nominated node.
    place: str = ""


class SchedulingQueue:
    """Holds every pod that is to be scheduled, from `add` until `remove`; `pop` hands one out at a time."""

    def __init__(
        self,
        clock: Clock,
        order: Order | None = None,
        wakes: Wakes | None = None,
        concerns: Concerns | None = None,
    ) -> None:
        self._clock = clock
        self._order = order or (lambda info: (-info.priority,))
        self._wakes = wakes or (lambda *_: True)
        self._concerns = concerns or (lambda *_: True)
        self._entries: dict[str, _Entry] = {}
        self._active: list[tuple[tuple[Any, ...], int, str]] = []
        self._active_uids: set[str] = set()
        # Refused pods by refusing plugin, because most changes matter to few plugins.
        self._refused: dict[frozenset[str], dict[str, None]] = {}
        self._waiting: list[tuple[float, int, str]] = []
        self._numbers = itertools.count()
        self._changes: list[Change] = []
        self._epoch = 0
        self._wake = asyncio.Event()

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, uid: str) -> bool:
        return uid in self._entries

    def count(self, state: str) -> int:
        """How many pods are `active`, in `backoff`, or `unschedulable`."""
        if state == "active":
            return len(self._active_uids)
        refused = sum(map(len, self._refused.values()))
        return refused if state == "unschedulable" else sum(e.due is not None for e in self._entries.values()) - refused

    def get(self, uid: str) -> PodInfo | None:
        """A queued pod, by uid."""
        entry = self._entries.get(uid)
        return entry.info if entry is not None else None

    def add(self, info: PodInfo) -> None:
        """Queue a new or changed pod."""
        entry = self._entries.get(info.uid)
        if entry is None:
            entry = self._entries[info.uid] = _Entry(info, next(self._numbers))
        entry.info = info
        self._activate(entry)

    def remove(self, uid: str) -> None:
        """Remove a pod that was bound or deleted."""
        entry = self._entries.pop(uid, None)
        self._active_uids.discard(uid)
        if entry is not None:
            self._rouse(entry)

    def refuse(self, uid: str, plugins: Iterable[str] = (), *, place: str = "") -> None:
        """Park a pod until a change (see `changed`), for at least its back-off and at most `FLUSH_INTERVAL`.

        A change since the decision began counts. `plugins` refused the pod; without any, every change wakes it.
        `place` is a node that is being cleared for the pod: what changes there wakes it without back-off.
        """
        entry = self._entries.get(uid)
        if entry is None:
            return
        self._back_off(entry)
        self._rouse(entry)
        entry.refused_by, entry.place = frozenset(plugins), place
        missed = self._missed(entry)
        if missed is None or any(self._helps(entry, change) for change in missed):
            self._wait(entry, min((self._due(entry, change) for change in missed or ()), default=entry.ready))
        else:
            self._refused.setdefault(entry.refused_by, {})[uid] = None
            self._wait(entry, self._clock.monotonic() + FLUSH_INTERVAL)

    def retry(self, uid: str) -> None:
        """Retry a pod after its back-off, without waiting for a change."""
        entry = self._entries.get(uid)
        if entry is not None:
            self._back_off(entry)
            self._wait(entry, entry.ready)

    def changed(self, change: Change) -> None:
        """Something changed that may make room: refused pods that it may help are tried once their back-off is over."""
        self._epoch += 1
        self._changes.append(change)
        if len(self._changes) > 2 * _MAX_CHANGES:
            del self._changes[:_MAX_CHANGES]
        for plugins, uids in list(self._refused.items()):
            if plugins and not self._concerns(plugins, change.what):
                continue
            for entry in [e for e in map(self._entries.__getitem__, uids) if self._helps(e, change)]:
                self._rouse(entry)
                self._wait(entry, self._due(entry, change))

    def _due(self, entry: _Entry, change: Change) -> float:
        """When a change lets a pod be tried again."""
        return self._clock.monotonic() if entry.place and change.at == entry.place else entry.ready

    def _rouse(self, entry: _Entry) -> None:
        """Stop waiting for a change."""
        uids = self._refused.get(entry.refused_by)
        if uids is not None:
            uids.pop(entry.info.uid, None)
            if not uids:
                del self._refused[entry.refused_by]

    def _missed(self, entry: _Entry) -> list[Change] | None:
        """The changes since the pod's decision began; None when there were more than are remembered."""
        missed = self._epoch - entry.epoch
        return None if missed > len(self._changes) else self._changes[len(self._changes) - missed :]

    def _helps(self, entry: _Entry, change: Change) -> bool:
        return not entry.refused_by or self._wakes(entry.info, entry.refused_by, change)

    async def pop(self) -> PodInfo:
        """The next pod; the queue tracks it until `remove`, `refuse` or `retry`."""
        while True:
            if (info := self.take()) is not None:
                return info
            self._wake.clear()
            # At least the timer's resolution, or a rounding remainder would cause a busy loop.
            timeout = max(self._waiting[0][0] - self._clock.monotonic(), 0.001) if self._waiting else None
            try:
                async with asyncio.timeout(timeout):
                    await self._wake.wait()
            except TimeoutError:
                continue

    def take(self) -> PodInfo | None:
        """The next pod without waiting; None if none is due."""
        now = self._clock.monotonic()
        while self._waiting and self._waiting[0][0] <= now:
            due, number, uid = heapq.heappop(self._waiting)
            entry = self._entries.get(uid)
            # Skip heap entries whose pod was removed or is due at another time.
            if entry is not None and entry.number == number and entry.due == due:
                self._activate(entry)
        while self._active:
            _, number, uid = heapq.heappop(self._active)
            entry = self._entries.get(uid)
            if entry is not None and entry.number == number and uid in self._active_uids:
                self._active_uids.discard(uid)
                entry.epoch = self._epoch
                return entry.info
        return None

    def claim(self, uid: str) -> PodInfo | None:
        """Hand out one pod before its turn, for a decision together with others; None when it is not here."""
        entry = self._entries.get(uid)
        if entry is None:
            return None
        self._active_uids.discard(uid)
        self._rouse(entry)
        entry.due = None
        entry.epoch = self._epoch
        return entry.info

    def _back_off(self, entry: _Entry) -> None:
        wait = backoff.delay(entry.attempts, INITIAL_BACKOFF, MAX_BACKOFF)
        entry.attempts += 1
        entry.ready = self._clock.monotonic() + wait

    def _wait(self, entry: _Entry, due: float) -> None:
        if entry.info.uid in self._active_uids:
            return  # it was changed meanwhile and is up for another decision anyway
        entry.due = due
        heapq.heappush(self._waiting, (due, entry.number, entry.info.uid))
        self._wake.set()

    def _activate(self, entry: _Entry) -> None:
        uid = entry.info.uid
        entry.due = None
        self._rouse(entry)
        if uid not in self._active_uids:
            self._active_uids.add(uid)
            heapq.heappush(self._active, (self._order(entry.info), entry.number, uid))
            self._wake.set()
