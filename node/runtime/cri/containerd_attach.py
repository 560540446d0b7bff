"""Writes the input of an attach into the container's FIFO, and takes only the output from containerd's CRI plugin.

The plugin would drop the rest of the input once the container closes an output, as it does for an exec
(`node.runtime.cri.containerd_exec`).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from typing_extensions import override

from kybern.pb.cri import runtime_pb2 as pb
from kybern.tasks import stop
from node.runtime.cri import containerd_api, streams
from node.runtime.cri.fifos import InputFifo
from node.runtime.interface import ContainerRuntimeError, Output, ProcessStream
from node.runtime.rpc.client import CriClient


async def attach(
    client: CriClient, container_id: str, main_process: streams.MainProcess, *, is_once: bool
) -> ProcessStream | None:
    """Attach to a container without a terminal; None if its shim reads no FIFO that the node can see.

    `is_once` is the container's `stdinOnce`.

    Raises:
        ContainerRuntimeError: when containerd refuses.
    """
    process = await containerd_api.main_process(client, container_id)
    try:
        fifo = InputFifo.open(Path(process.stdin))
    except OSError as error:
        raise ContainerRuntimeError(f"cannot open the container's input: {error}") from error
    if fifo is None:
        return None
    async with contextlib.AsyncExitStack() as undo:
        undo.callback(fifo.close)
        request = pb.AttachRequest(container_id=container_id, stdout=True, stderr=True)
        output = await streams.connect(client, request, main_process=main_process)
        undo.push_async_callback(output.close)
        # Only one client can have the leftovers: the one that the container was started for.
        if is_once:
            await output.leftovers.open(client, container_id)
        try:
            await _send_empty_input(client, container_id)
        except ContainerRuntimeError:
            # A process that has just exited needs no input, and the client still gets its exit code.
            if Path(f"/proc/{process.pid}").exists():  # noqa: ASYNC240 - /proc does not block
                raise
        undo.pop_all()
    return _Attach(fifo, output, is_once=is_once)


async def _send_empty_input(client: CriClient, container_id: str) -> None:
    """Attach a second time, with an input that ends at once, and wait until containerd has dealt with that.

    With `stdinOnce`, containerd then closes its own ends of the FIFO, so that the input ends when the node closes its
    end. And containerd does not say when it has connected the output of the first attach, but it has had the time by
    then. Without that wait, the answer to the first line of input would often be only in the log.
    """
    process = await streams.connect(client, pb.AttachRequest(container_id=container_id, stdin=True))
    try:
        await process.close_stdin()
        await process.exit_code()
    finally:
        await process.close()


class _Attach(ProcessStream):
    """Without `stdinOnce`, the end of the input detaches with exit code 0, and the process goes on."""

    def __init__(self, fifo: InputFifo, output: streams.CriProcess, *, is_once: bool) -> None:
        self._fifo = fifo
        self._output = output
        self._is_once = is_once
        self._detached = asyncio.Event()

    @override
    def output(self) -> AsyncIterator[Output]:
        return self._output.output()

    @override
    async def write(self, data: bytes) -> None:
        await self._fifo.write(data)

    @override
    async def close_stdin(self) -> None:
        self._fifo.close()
        if not self._is_once:
            self._detached.set()
            await self._output.close()

    @override
    async def resize(self, width: int, height: int) -> None:
        """The container has no terminal."""

    @override
    async def exit_code(self) -> int:
        # A process may close its outputs long before its input ends.
        exiting, detaching = asyncio.create_task(self._output.exit_code()), asyncio.create_task(self._detached.wait())
        try:
            await asyncio.wait((exiting, detaching), return_when=asyncio.FIRST_COMPLETED)
            return exiting.result() if exiting.done() else 0
        finally:
            await stop(exiting, detaching, expected=(ContainerRuntimeError,))

    @override
    async def close(self) -> None:
        self._fifo.close()
        await self._output.close()
