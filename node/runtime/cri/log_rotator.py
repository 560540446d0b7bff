"""Watches the sizes of running containers' logs, and has the runtime begin a new file for each that it rotates."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from kybern.clock import Clock, until_tick
from kybern.pb.cri import runtime_pb2 as pb
from node.runtime.cri import log_rotation
from node.runtime.interface import Container, ContainerRuntimeError, ContainerState
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient

log = logging.getLogger(__name__)

# Seconds between two looks at the sizes: the shortest after a rotation, and then longer and longer.
_MIN_INTERVAL = 0.1
_MAX_INTERVAL = 2.0
_SLOWDOWN = 1.25
# Asking the runtime for its containers costs far more than a look.
_LIST_INTERVAL = 30.0


class LogRotator:
    """`containers` lists the runtime's containers."""

    def __init__(
        self, client: CriClient, containers: Callable[[], Awaitable[Sequence[Container]]], clock: Clock
    ) -> None:
        self._client = client
        self._containers = containers
        self._clock = clock
        # By container id.
        self._logs: dict[str, Path] = {}
        self._listed_at = -math.inf

    def container_started(self) -> None:
        """Note that there is a new log to watch."""
        self._listed_at = -math.inf

    async def run(self) -> None:
        """Rotate until cancelled; the runtime never does."""
        interval = _MAX_INTERVAL
        while True:
            await asyncio.sleep(interval if interval < _MAX_INTERVAL else until_tick(interval))
            interval = min(_MAX_INTERVAL, interval * _SLOWDOWN)
            if self._clock.monotonic() - self._listed_at >= _LIST_INTERVAL:
                await self._list()
            # The kernel knows the size of an open file without the disk, and a thread would cost more than the look.
            if any(map(_is_due, self._logs.values())) and await self._rotate_due():
                interval = _MIN_INTERVAL

    async def _list(self) -> None:
        self._listed_at, self._logs = self._clock.monotonic(), {}
        try:
            containers = await self._containers()
        except ContainerRuntimeError as error:
            log.info("logs could not be rotated: %s", error)
            return
        self._logs = {c.id: c.log_path for c in containers if c.log_path and c.state is ContainerState.RUNNING}

    async def _rotate_due(self) -> bool:
        """Returns whether any log was rotated."""
        # A container that has ended gets no new file, so its log must keep its name.
        await self._list()
        rotated = False
        for container_id, path in [(key, path) for key, path in self._logs.items() if _is_due(path)]:
            try:
                rotated |= await asyncio.to_thread(log_rotation.rotate, path, self._clock.now())
                request = pb.ReopenContainerLogRequest(container_id=container_id)
                await self._client.call(self._client.runtime.ReopenContainerLog, request, seconds=REQUEST_TIMEOUT)
            except (ContainerRuntimeError, OSError) as error:
                log.info("the log %s could not be rotated: %s", path, error)
                # It is tried again after the next listing.
                del self._logs[container_id]
        return rotated


def _is_due(path: Path) -> bool:
    """Whether a log needs a new file, also after a failed attempt."""
    try:
        return path.stat().st_size >= log_rotation.MAX_BYTES
    except OSError:
        return True
