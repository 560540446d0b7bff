"""Watches the sizes of running containers' logs, and has the runtime begin a new file for each that it rotates."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime

from kybern.clock import Clock
from kybern.pb.cri import runtime_pb2 as pb
from node.runtime.cri import log_rotation
from node.runtime.cri.client import REQUEST_TIMEOUT, CriClient
from node.runtime.interface import Container, ContainerRuntimeError, ContainerState

log = logging.getLogger(__name__)

# Seconds between two looks at the sizes of logs.
_INTERVAL = 30.0


class LogRotator:
    """`containers` lists the runtime's containers."""

    def __init__(
        self, client: CriClient, containers: Callable[[], Awaitable[Sequence[Container]]], clock: Clock
    ) -> None:
        self._client = client
        self._containers = containers
        self._clock = clock

    def container_started(self) -> None:
        """Note that there is a new log to watch."""

    async def run(self) -> None:
        """Rotate until cancelled; the runtime never does."""
        while True:
            await asyncio.sleep(_INTERVAL)
            try:
                for container in await asyncio.to_thread(_rotated, await self._containers(), self._clock.now()):
                    request = pb.ReopenContainerLogRequest(container_id=container.id)
                    await self._client.call(self._client.runtime.ReopenContainerLog, request, seconds=REQUEST_TIMEOUT)
            except (ContainerRuntimeError, OSError) as error:
                log.info("logs could not be rotated: %s", error)


def _rotated(containers: Sequence[Container], now: datetime) -> list[Container]:
    """Rotate the logs that have grown; returns the containers that need a new file, also after a failed attempt."""
    running = (c for c in containers if c.state is ContainerState.RUNNING)
    return [c for c in running if c.log_path and (log_rotation.rotate(c.log_path, now) or not c.log_path.exists())]
