"""Runs a command through containerd's task service, with FIFOs of the node's own, as Docker does.

containerd's CRI plugin stops passing on input as soon as the command closes its standard output or standard error, and
it then reports an ordinary end of the input. `sh -c 'cat >dump'` does so where the shell replaces itself with `cat`:
it would store the first kilobytes, and exit with 0. A client of the CRI can neither prevent nor notice that.

Commands with a time limit go the same way. The CRI kills only their first process, and does not tell its pid.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import tempfile
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path

from typing_extensions import override

from kybern.tasks import spawn, stop
from node.runtime.cri import containerd_api
from node.runtime.cri.fifos import InputFifo, OutputFifos
from node.runtime.cri.streams import Pipes
from node.runtime.interface import ContainerRuntimeError, ExecResult, Output, ProcessOptions, ProcessStream
from node.runtime.rpc.client import CriClient, ignore_not_found

_OPEN_INTERVAL = 0.005
# Most commands leave nothing behind, and their pipes are closed within these seconds of their exit.
_CLOSE_DELAY = 0.25
_MAX_OUTPUT_BYTES = 64 * 1024


class ContainerdExecs:
    """Starts commands, and deletes them in containerd once they have exited and their clients have left."""

    def __init__(self, client: CriClient) -> None:
        self._client = client
        self._cleaning: set[asyncio.Task[None]] = set()

    async def start(
        self, container_id: str, command: Sequence[str], options: ProcessOptions, pipes: Pipes | None
    ) -> Exec | None:
        """The running command; None if the container's shim uses no FIFOs that the node can see.

        Raises:
            ContainerRuntimeError: when the command cannot be started.
        """
        main_fifo = Path((await containerd_api.main_process(self._client, container_id)).stdout)
        if not main_fifo.is_fifo():  # noqa: ASYNC240 - containerd's state is in memory
            return None
        process = Exec(self._client, container_id, self._clean_up)
        try:
            # The shim can reach this folder, and containerd removes it with the container.
            with tempfile.TemporaryDirectory(dir=main_fifo.parent.parent, ignore_cleanup_errors=True) as folder:
                await process.start(command, options, Path(folder), pipes)
        except BaseException as error:
            await process.close()
            if isinstance(error, OSError):
                raise ContainerRuntimeError(f"cannot connect the command's streams: {error}") from error
            raise
        return process

    async def run(self, container_id: str, command: Sequence[str], options: ProcessOptions, pipes: Pipes) -> ExecResult:
        """See `DockerLike.exec_as`. The CRI has no options for a command."""
        if (process := await self.start(container_id, command, options, pipes)) is None:
            raise ContainerRuntimeError("the container's runtime runs commands only as its main process does")
        kept = bytearray()
        try:
            await process.close_stdin()
            async for output in process.output():
                kept += output.data[: _MAX_OUTPUT_BYTES - len(kept)]
            return ExecResult(await process.exit_code(), bytes(kept))
        finally:
            await process.close()

    def _clean_up(self, process: Exec) -> None:
        task = spawn(process.clean_up(), name="containerd-exec", expected=(ContainerRuntimeError,))
        self._cleaning.add(task)
        task.add_done_callback(self._cleaning.discard)

    async def close(self) -> None:
        """Stop waiting for commands that outlive their clients. They go on."""
        await stop(*self._cleaning, expected=(ContainerRuntimeError,))


class Exec(ProcessStream):
    """One command. `on_close` has to call `clean_up`, which lasts as long as the command."""

    def __init__(self, client: CriClient, container_id: str, on_close: Callable[[Exec], None]) -> None:
        self._client = client
        self._ids = container_id, secrets.token_hex(32)
        self._on_close = on_close
        self._input: InputFifo | None = None
        self._outputs = OutputFifos()
        self._resources = contextlib.AsyncExitStack()
        self._exit: asyncio.Task[int] | None = None
        self._pid = 0
        self._has_started = False
        self._has_released_stdin = False
        self._is_closed = False

    async def start(self, command: Sequence[str], options: ProcessOptions, folder: Path, pipes: Pipes | None) -> None:
        """Start the command with FIFOs in `folder`, which is not needed afterwards."""
        fifos = stdin, stdout, stderr = folder / "stdin", folder / "stdout", folder / "stderr"
        for path in fifos:
            os.mkfifo(path, 0o600)
        self._resources.callback(self._outputs.close)
        self._outputs.open(stdout, stderr)
        if pipes is not None:
            await self._resources.enter_async_context(pipes(self._outputs.is_behind))
        await containerd_api.create_process(self._client, *self._ids, command, options, fifos)
        # The wait begins before the start, because `ExecPipes` deletes a command soon after its exit.
        waiting = containerd_api.wait_for_exit(self._client, *self._ids)
        self._exit = spawn(waiting, name="containerd-exit", expected=(ContainerRuntimeError,))
        self._resources.push_async_callback(stop, self._exit, expected=(ContainerRuntimeError,))
        self._pid = await containerd_api.start_process(self._client, *self._ids)
        self._has_started = True
        # The shim opens its reading end in the background.
        while (fifo := InputFifo.open(stdin)) is None and not self._exit.done():  # noqa: ASYNC110 - there is no event
            await asyncio.sleep(_OPEN_INTERVAL)
        self._input = fifo
        await self._release_stdin()

    def close_pipes_at_exit(self) -> None:
        """End the output soon after the command, as Docker does, even if a daemon of it holds the pipes open."""

        async def delete() -> None:
            await self.exit_code()
            await asyncio.sleep(_CLOSE_DELAY)
            await containerd_api.delete_process(self._client, *self._ids)

        task = spawn(delete(), name="containerd-exec-pipes", expected=(ContainerRuntimeError,))
        self._resources.push_async_callback(stop, task, expected=(ContainerRuntimeError,))

    async def host_pid(self) -> int:
        """The command's process, as the shim sees it."""
        return self._pid

    async def _release_stdin(self) -> None:
        """Leave the node with the only writing end, so that the input also ends if the agent dies."""
        if not self._has_released_stdin:
            with ignore_not_found():
                await containerd_api.release_stdin(self._client, *self._ids)
            self._has_released_stdin = True

    @override
    def output(self) -> AsyncIterator[Output]:
        return self._outputs.read()

    @override
    async def write(self, data: bytes) -> None:
        if self._input is not None:
            await self._input.write(data)

    @override
    async def close_stdin(self) -> None:
        if self._input is not None:
            self._input.close()

    @override
    async def resize(self, width: int, height: int) -> None:
        """The command has no terminal."""

    @override
    async def exit_code(self) -> int:
        if self._exit is None:
            raise ContainerRuntimeError("the command has not been started")
        return await asyncio.shield(self._exit)

    @override
    async def close(self) -> None:
        await self.close_stdin()
        if not self._is_closed:
            self._is_closed = True
            self._on_close(self)
            # A task that is cancelled before its first step would release nothing.
            await asyncio.sleep(0)

    async def clean_up(self) -> None:
        """Wait for the command's end, and delete it. Raises ContainerRuntimeError."""
        async with self._resources:
            if self._has_started:
                # The client may have left during the start.
                await self._release_stdin()
                # A command whose output nobody reads would block for ever.
                async for _ in self._outputs.read():
                    pass
                await self.exit_code()
            await containerd_api.delete_process(self._client, *self._ids)
