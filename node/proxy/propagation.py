"""Since when this node follows the endpoints of Services: what `kybern timeline` asks nodes for.

DNS reflects a change as soon as the node sees it, the packet filter once it is written. Only recent changes are kept,
in memory.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from kybern.api.types import EndpointSlice
from kybern.clock import Clock
from kybern.key import Key
from node.network.informers import NetworkInformers, service_of

# Changes per Service, and Services.
_MAX_CHANGES = 64
_MAX_SERVICES = 2000


@dataclass(slots=True)
class SliceChange:
    """A change of a slice, by its resourceVersion; `in_force` is None until packets are led by it."""

    slice: str
    revision: int
    known: datetime
    in_force: datetime | None = None


class PropagationTracker:
    """The latest changes by Service."""

    def __init__(self, informers: NetworkInformers, clock: Clock) -> None:
        self._clock = clock
        self._changes: OrderedDict[Key, deque[SliceChange]] = OrderedDict()
        self._waiting: list[SliceChange] = []
        self._writing: list[SliceChange] = []
        informers.slices.on_change(self._on_slice)

    def of(self, service: Key) -> Sequence[SliceChange]:
        """What is remembered of a Service, the oldest first."""
        return tuple(self._changes.get(service, ()))

    def begin(self) -> None:
        """Mark all changes seen so far as being written."""
        self._writing += self._waiting
        self._waiting = []

    def end(self) -> None:
        """It was written; after a failure `begin` comes again instead."""
        now = self._clock.now()
        for change in self._writing:
            change.in_force = now
        self._writing = []

    def _on_slice(self, old: EndpointSlice | None, new: EndpointSlice | None) -> None:
        if new is None or not new.service:
            return
        change = SliceChange(new.name, new.revision, self._clock.now())
        changes = self._changes.setdefault(service_of(new), deque(maxlen=_MAX_CHANGES))
        self._changes.move_to_end(service_of(new))
        changes.append(change)
        self._waiting.append(change)
        while len(self._changes) > _MAX_SERVICES:
            self._changes.popitem(last=False)
