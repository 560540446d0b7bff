"""Reads the status of single containers from a CRI runtime."""

from __future__ import annotations

import asyncio

from kybern.pb.cri import runtime_pb2 as pb
from node.runtime.cri import convert
from node.runtime.interface import ContainerRuntimeError
from node.runtime.processes import end_of_member
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient, ignore_not_found


class Statuses:
    """Whoever lists the containers fills `cache` and `pids`. Methods raise ContainerRuntimeError."""

    def __init__(self, client: CriClient) -> None:
        self._client = client
        self.cache: dict[str, pb.ContainerStatus] = {}
        # The main process of containers that run.
        self.pids: dict[str, int] = {}

    async def read(self, container_id: str) -> pb.ContainerStatus:
        """The status as the runtime has it now."""
        request = pb.ContainerStatusRequest(container_id=container_id)
        return (await self._client.call(self._client.runtime.ContainerStatus, request, seconds=REQUEST_TIMEOUT)).status

    async def last(self, container_id: str) -> pb.ContainerStatus:
        """The status from the cache if possible, for what never changes, such as labels."""
        return self.cache.get(container_id) or await self.read(container_id)

    async def running(self, container_id: str) -> pb.ContainerStatus:
        """The status of a container that runs."""
        inspected = await self.read(container_id)
        if inspected.state != pb.CONTAINER_RUNNING:
            raise ContainerRuntimeError("the container is not running", reason="NotRunning")
        return inspected

    async def exit_code(self, container_id: str) -> int:
        """Wait for the end of a container, and return its exit code."""
        await end_of_member(await self.pid(container_id), container_id)
        # The runtime learns of the end a moment later.
        delay = 0.01
        while (status := await self.read(container_id)).state == pb.CONTAINER_RUNNING:
            await asyncio.sleep(delay)
            delay = min(2 * delay, 0.5)
        return status.exit_code

    async def pid(self, container_id: str) -> int:
        """The main process of a running container; 0 when the runtime does not say."""
        if container_id in self.pids:
            return self.pids[container_id]
        request = pb.ContainerStatusRequest(container_id=container_id, verbose=True)
        inspected = pb.ContainerStatusResponse()
        with ignore_not_found():
            inspected = await self._client.call(self._client.runtime.ContainerStatus, request, seconds=REQUEST_TIMEOUT)
        return int(convert.document(inspected.info, "info").get("pid") or 0)
