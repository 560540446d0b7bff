"""Ends an exec when its command exits, as Docker does. Reads containerd's events, and deletes exited commands there.

containerd waits until a command's pipes are closed, and a process that the command has left behind holds them open.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

from kybern.pb.cri.containerd_events_pb2 import SubscribeRequest
from kybern.tasks import spawn
from node.runtime.cri import containerd_api
from node.runtime.interface import ContainerRuntimeError
from node.runtime.rpc.client import CriClient

_EXITS = SubscribeRequest(filters=['namespace==k8s.io,topic=="/tasks/exit"'])
_CHECK_INTERVAL = 0.25


class ExecPipes:
    """Knows the execs that are under way. The CRI does not say which of a container's commands belongs to which."""

    def __init__(self, client: CriClient) -> None:
        self._client = client
        # By container, each exec's answer to whether its output waits for a reader.
        self._execs: dict[str, list[Callable[[], bool]]] = {}

    @contextlib.asynccontextmanager
    async def closing(self, container_id: str, is_behind: Callable[[], bool] = lambda: False) -> AsyncIterator[None]:
        """The block runs a command. Meanwhile, the pipes of the container's exited commands are closed."""
        execs = self._execs.setdefault(container_id, [])
        execs.append(is_behind)
        task = spawn(self._follow(container_id, execs), name="cri-exec-pipes")
        try:
            yield
        finally:
            execs.remove(is_behind)
            if not execs:
                del self._execs[container_id]
            task.cancel()
            await asyncio.wait({task})

    async def _follow(self, container_id: str, execs: list[Callable[[], bool]]) -> None:
        # If the runtime goes away, the exec itself fails and says so.
        with contextlib.suppress(ContainerRuntimeError):
            async for envelope in self._client.follow(self._client.containerd.Subscribe, _EXITS):
                event = envelope.event.value
                if event.container_id == container_id and event.process_id not in ("", container_id):
                    await self._close(container_id, event.process_id, execs)

    async def _close(self, container_id: str, exec_id: str, execs: list[Callable[[], bool]]) -> None:
        await asyncio.sleep(_CHECK_INTERVAL)
        # The pipes may still hold the end of a dump.
        while any(is_behind() for is_behind in execs):  # noqa: ASYNC110 - the answer depends on the time
            await asyncio.sleep(_CHECK_INTERVAL)
        # Most commands leave nothing behind, and containerd has deleted them by now.
        with contextlib.suppress(ContainerRuntimeError):
            await containerd_api.delete_process(self._client, container_id, exec_id)
