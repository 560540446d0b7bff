"""Records Events about objects: what `kubectl describe` shows.

Recording never blocks and never fails: a background task sends the events, duplicates increment a count, and when the
API cannot keep up the oldest are dropped.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.syntax.names import derived
from kybern.api.types.base import Object
from kybern.client.interface import Client
from kybern.clock import Clock, rfc3339

log = logging.getLogger(__name__)

NORMAL = "Normal"
WARNING = "Warning"

_MAX_QUEUED = 1000
_MAX_CACHED_EVENTS = 4096
# Seconds between two events of a busy component.
_TRICKLE = 1.0
# The limit for Normal events with the same object and reason, and the period that it applies to. A ReplicaSet would
# otherwise cost a second write for every pod that it creates.
_BURST = 25
_BURST_SECONDS = 10.0
# Namespaces take turns. When one takes this many seconds (a slow webhook), the others go on without it.
_SLOW_SEND = 1.0
_MAX_SENDERS = 16
_MAX_BACKLOG = _MAX_QUEUED


@dataclass
class _CachedEvent:
    name: str
    namespace: str
    count: int
    first: datetime


class EventRecorder:
    """Queues events; `run` sends them."""

    def __init__(
        self,
        client: Client,
        component: str,
        clock: Clock,
        *,
        host: str = "",
        busy: Callable[[], bool] = lambda: False,
        batch: int = 1,
    ) -> None:
        """While `busy` is true, events are throttled so that they do not slow down the work they describe.

        Otherwise up to `batch` waiting events go out together, and share the store's disk writes. Those about one
        object keep their order.
        """
        self._busy = busy
        self._batch = batch
        # Whether the API was unavailable for the last event. Each attempt loses its events then, so they go one by one.
        self._unavailable = False
        self._client = client
        self._component = component
        self._host = host
        self._clock = clock
        self._queue: asyncio.Queue[dict[str, Any]] = asyncio.Queue(_MAX_QUEUED)
        # By namespace, while one of its events is being sent.
        self._backlogs: dict[str, deque[dict[str, Any]]] = {}
        self._seen: OrderedDict[str, _CachedEvent] = OrderedDict()
        self._recent: Counter[tuple[str, str, str]] = Counter()
        self._recent_until = 0.0

    def record(
        self,
        about: Object,
        reason: str,
        message: str,
        *,
        type: str = NORMAL,  # noqa: A002
        field_path: str = "",
        annotations: Mapping[str, str] | None = None,
    ) -> None:
        """Queue an event. `reason` is one CamelCase word, `message` a sentence, `type` Normal or Warning."""
        if type == NORMAL and self._is_excess((about.uid, field_path, reason)):
            return
        reference = {
            "apiVersion": about.api_version,
            "kind": about.kind,
            "namespace": about.namespace,
            "name": about.name,
            "uid": about.uid,
            "resourceVersion": about.metadata.resource_version,
            "fieldPath": field_path,
        }
        event = {
            "involvedObject": {k: v for k, v in reference.items() if v},
            "reason": reason,
            "message": message[:1024],
            "type": type,
            "at": self._clock.now(),
            "metadata": {"annotations": dict(annotations)} if annotations else {},
        }
        if self._queue.full():
            self._queue.get_nowait()
        self._queue.put_nowait(event)

    def _is_excess(self, key: tuple[str, str, str]) -> bool:
        now = self._clock.monotonic()
        if now >= self._recent_until:
            self._recent.clear()
            self._recent_until = now + _BURST_SECONDS
        self._recent[key] += 1
        return self._recent[key] > _BURST

    async def run(self) -> None:
        """Send events until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                for namespace, events in _grouped(await self._take(), "namespace").items():
                    if namespace in self._backlogs:
                        self._backlogs[namespace].extend(events)
                        continue
                    self._backlogs[namespace] = deque(events, _MAX_BACKLOG)
                    sender = tasks.create_task(self._send_backlog(namespace), name=f"{self._component}-event-sender")
                    await asyncio.wait([sender], timeout=_SLOW_SEND if len(self._backlogs) < _MAX_SENDERS else None)

    async def _take(self) -> list[dict[str, Any]]:
        """Wait for the next event, and return it with those that may go out together with it."""
        events = [await self._queue.get()]
        if not self._busy():
            events += [self._queue.get_nowait() for _ in range(min(self._queue.qsize(), self._batch - 1))]
        elif self._queue.qsize() < _MAX_QUEUED // 2:
            await asyncio.sleep(_TRICKLE)
        return events

    async def _send_backlog(self, namespace: str) -> None:
        backlog = self._backlogs[namespace]
        try:
            while backlog:
                events = [backlog.popleft() for _ in range(min(len(backlog), 1 if self._unavailable else self._batch))]
                first, *others = _grouped(events, "name").values()
                async with asyncio.TaskGroup() as tasks:
                    for about_one in others:
                        tasks.create_task(self._send_in_order(about_one), name=f"{self._component}-event-sender")
                    await self._send_in_order(first)
        finally:
            del self._backlogs[namespace]

    async def _send_in_order(self, events: Iterable[dict[str, Any]]) -> None:
        for event in events:
            try:
                await self._send(event)
            except StatusError as error:
                log.debug("event %s dropped: %s", event["reason"], error)
                self._unavailable = error.transient
                if error.transient:
                    await asyncio.sleep(1.0)
            else:
                self._unavailable = False

    async def _send(self, event: dict[str, Any]) -> None:
        at: datetime = event.pop("at")
        identity = self._identity(event)
        seen = self._seen.get(identity)
        if seen is not None:
            try:
                seen.count += 1
                patch = {"count": seen.count, "lastTimestamp": rfc3339(at)}
                await self._client.patch(resources.EVENTS, seen.name, patch, seen.namespace)
                return
            except StatusError as error:
                if error.reason != Reason.NOT_FOUND:
                    raise
                self._seen.pop(identity, None)
        await self._create(event, identity, at)

    async def _create(self, event: dict[str, Any], identity: str, at: datetime) -> None:
        about = event["involvedObject"]
        # Events about cluster-scoped objects live in `default`, where kubectl looks for them.
        namespace = about.get("namespace") or "default"
        name = derived(about["name"], f".{int(at.timestamp() * 1e6):x}{identity[:6]}")
        document = {
            "apiVersion": "v1",
            "kind": "Event",
            "source": {"component": self._component, **({"host": self._host} if self._host else {})},
            "reportingComponent": self._component,
            "reportingInstance": self._host,
            "firstTimestamp": rfc3339(at),
            "lastTimestamp": rfc3339(at),
            "count": 1,
            **event,
            "metadata": {"name": name, "namespace": namespace, **event["metadata"]},
        }
        await self._client.create(resources.EVENTS, document, namespace)
        self._seen[identity] = _CachedEvent(name, namespace, 1, at)
        while len(self._seen) > _MAX_CACHED_EVENTS:
            self._seen.popitem(last=False)

    def _identity(self, event: dict[str, Any]) -> str:
        about = event["involvedObject"]
        parts = (about.get("uid", ""), about.get("fieldPath", ""), event["type"], event["reason"], event["message"])
        return hashlib.sha256("\0".join(parts).encode()).hexdigest()


def _grouped(events: Iterable[dict[str, Any]], field: str) -> dict[str, list[dict[str, Any]]]:
    """The events in their order, by a field of the object that they are about."""
    groups: dict[str, list[dict[str, Any]]] = {}
    for event in events:
        groups.setdefault(event["involvedObject"].get(field, ""), []).append(event)
    return groups
