"""Turns a CRI runtime's lists and its own events, which not every runtime sends, into the agent's events."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import replace

from kybern.pb.cri import runtime_pb2 as pb
from kybern.pb.cri.containerd_events_pb2 import SubscribeRequest
from kybern.tasks import spawn_supervised
from node.runtime.interface import ContainerRuntimeError, RuntimeEvent
from node.runtime.rpc.client import CriClient, UnimplementedError

# Seconds between two lists: where the runtime sends no events, where it does, and right after one.
_POLL_INTERVAL = 1.0
_RELIST_INTERVAL = 10.0
_MIN_RELIST_DELAY = 0.05
# Not /tasks/exit, which also follows every command of a probe.
_TASK_DELETE_EVENTS = SubscribeRequest(filters=['namespace==k8s.io,topic=="/tasks/delete"'])


class EventSource:
    """`states` lists the state and pod of every sandbox and container, by id."""

    def __init__(self, client: CriClient, states: Callable[[], Awaitable[dict[str, RuntimeEvent]]]) -> None:
        self._client = client
        self._states = states
        # Whether the runtime sends events at present.
        self._has_event_stream = False
        self._stopping: set[str] = set()

    async def follow(self) -> AsyncIterator[RuntimeEvent]:
        """Differences between lists, which are made when the runtime reports anything."""
        woken = asyncio.Event()
        following = spawn_supervised(functools.partial(self._listen, woken), name="cri-events")
        try:
            before: dict[str, RuntimeEvent] = {}
            delay = _MIN_RELIST_DELAY
            while True:
                # A runtime's lists are a little behind its events: look again soon, then less and less often.
                delay = _MIN_RELIST_DELAY if woken.is_set() else min(3 * delay, _RELIST_INTERVAL)
                woken.clear()
                now = await self._states()
                changed = [event for key, event in now.items() if before.get(key) != event]
                changed += [replace(event, state=None) for key, event in before.items() if key not in now]
                before = now
                for event in changed:
                    yield event
                # Batch exits into one list, the more so the longer the list is.
                await asyncio.sleep(len(now) / 1000)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(delay if self._has_event_stream else min(delay, _POLL_INTERVAL)):
                        await woken.wait()
        finally:
            following.cancel()
            await asyncio.wait({following})

    @contextlib.contextmanager
    def stopping(self, target_id: str) -> Iterator[None]:
        """The block stops a sandbox or container. It learns of the end from its call, so the event needs no list."""
        self._stopping.add(target_id)
        try:
            yield
        finally:
            self._stopping.discard(target_id)

    async def _listen(self, woken: asyncio.Event) -> None:
        """Trigger a new list whenever the runtime sends an event."""
        while True:
            self._has_event_stream = True
            # If the runtime is gone, the next list says so. CRI-O ends the stream at once unless events are enabled.
            with contextlib.suppress(ContainerRuntimeError):
                async for changed in self._changed_ids():
                    if changed not in self._stopping:
                        woken.set()
            self._has_event_stream = False
            woken.set()
            await asyncio.sleep(_RELIST_INTERVAL)

    async def _changed_ids(self) -> AsyncIterator[str]:
        """The container or sandbox of each event that the runtime sends."""
        try:
            async for event in self._client.follow(self._client.runtime.GetContainerEvents, pb.GetEventsRequest()):
                yield event.container_id
        except UnimplementedError:
            async for envelope in self._client.follow(self._client.containerd.Subscribe, _TASK_DELETE_EVENTS):
                yield envelope.event.value.container_id
