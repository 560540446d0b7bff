"""Runs commands in the containers of a CRI runtime, and attaches to their main processes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from kybern.pb.cri import runtime_pb2 as pb
from node.runtime.cri import config as cri_config
from node.runtime.cri import containerd_attach, streams
from node.runtime.cri.containerd_exec import ContainerdExecs
from node.runtime.cri.exec_pipes import ExecPipes
from node.runtime.cri.statuses import Statuses
from node.runtime.interface import ContainerRuntimeError, DeadlineError, ExecResult, ProcessOptions, ProcessStream
from node.runtime.processes import is_member
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient, unavailable_error
from node.runtime.timed_commands import MAX_OUTPUT_BYTES, TimedCommands, finish

_CANNOT_RUN = 126
# CRI-O's exit code and output for a command that it has killed. No process can exit with that code.
_CRIO_TIMED_OUT = (-1, b"command timed out")


class Commands:
    """Methods raise ContainerRuntimeError."""

    def __init__(self, client: CriClient, statuses: Statuses, is_containerd: Callable[[], Awaitable[bool]]) -> None:
        self._client = client
        self._statuses = statuses
        self._is_containerd = is_containerd
        self._exec_pipes = ExecPipes(client)
        self._execs = ContainerdExecs(client)
        self._timed = TimedCommands()

    async def close(self) -> None:
        """Kill the commands that have a time limit, and stop waiting for the others."""
        await self._timed.close()
        await self._execs.close()

    async def exec_as(self, container_id: str, command: Sequence[str], options: ProcessOptions) -> ExecResult:
        """See `DockerLike`."""
        return await self._execs.run(container_id, command, options, partial(self._exec_pipes.closing, container_id))

    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout: float, *, is_hook: bool = False
    ) -> ExecResult:
        """See `Runtime.exec_sync`."""
        try:
            result = None
            if await self._is_containerd() and is_member(await self._statuses.pid(container_id), container_id):
                result = await self._timed.run(self._exec_directly(container_id, command, timeout, is_hook))
            return result or await self._exec_by_cri(container_id, command, timeout)
        except ContainerRuntimeError as failure:
            if failure.unavailable or failure.reason == "Timeout":
                raise
            # If the container exists and runs, it is the command that cannot be started.
            await self._statuses.running(container_id)
            return ExecResult(_CANNOT_RUN, str(failure).encode())

    async def _exec_directly(
        self, container_id: str, command: Sequence[str], timeout: float, is_hook: bool
    ) -> ExecResult | None:
        """None if the container's shim does not allow that."""
        try:
            async with asyncio.timeout(timeout + REQUEST_TIMEOUT):
                process = await self._execs.start(container_id, command, ProcessOptions(), None)
        except TimeoutError as error:
            raise unavailable_error(f"at {self._client.endpoint} has not answered in time") from error
        if process is None:
            return None
        # Otherwise each daemon that a probe leaves behind would keep two of the agent's descriptors.
        process.close_pipes_at_exit()
        await process.close_stdin()
        return await finish(process, container_id, timeout, process.host_pid, is_hook=is_hook)

    async def _exec_by_cri(self, container_id: str, command: Sequence[str], timeout: float) -> ExecResult:
        """The runtime kills a command that takes too long, but may leave its children."""
        seconds = max(1, cri_config.whole_seconds(timeout))
        too_slow = f"the command has not ended after {timeout:g} s"
        request = pb.ExecSyncRequest(container_id=container_id, cmd=command, timeout=seconds)
        closes = cri_config.CLOSES_EXEC_PIPES in (await self._statuses.last(container_id)).labels
        pipes = self._exec_pipes.closing(container_id) if closes else contextlib.nullcontext()
        try:
            # Not the call's deadline, whose code is also the runtime's answer for a command that took too long.
            async with asyncio.timeout(seconds + REQUEST_TIMEOUT), pipes:
                response = await self._client.call(self._client.runtime.ExecSync, request, seconds=None)
        except TimeoutError as error:
            raise unavailable_error(f"at {self._client.endpoint} has not answered in time") from error
        except DeadlineError as failure:
            raise ContainerRuntimeError(too_slow, reason="Timeout") from failure
        if (response.exit_code, response.stderr) == _CRIO_TIMED_OUT:
            raise ContainerRuntimeError(too_slow, reason="Timeout")
        return ExecResult(response.exit_code, (response.stdout + response.stderr)[:MAX_OUTPUT_BYTES])

    async def exec(self, container_id: str, command: Sequence[str], *, tty: bool, stdin: bool) -> ProcessStream:
        """See `Runtime.exec`."""
        closes = cri_config.CLOSES_EXEC_PIPES in (await self._statuses.running(container_id)).labels
        pipes = partial(self._exec_pipes.closing, container_id) if closes else None
        bypasses = await self._may_cut_input(tty, stdin)
        if bypasses and (process := await self._execs.start(container_id, command, ProcessOptions(), pipes)):
            return process
        request = pb.ExecRequest(
            container_id=container_id, cmd=command, tty=tty, stdin=stdin, stdout=True, stderr=not tty
        )
        return await streams.connect(self._client, request, pipes=pipes)

    async def attach(self, container_id: str, *, tty: bool, stdin: bool) -> ProcessStream:
        """See `Runtime.attach`."""
        is_once = cri_config.STDIN_ONCE in (await self._statuses.running(container_id)).labels and not tty
        main = streams.MainProcess(
            partial(self._statuses.pid, container_id), partial(self._statuses.exit_code, container_id)
        )
        process = None
        if await self._may_cut_input(tty, stdin):
            process = await containerd_attach.attach(self._client, container_id, main, is_once=is_once)
        request = pb.AttachRequest(container_id=container_id, tty=tty, stdin=stdin, stdout=True, stderr=not tty)
        return process or await streams.connect(self._client, request, main_process=main, half_closes=is_once)

    async def _may_cut_input(self, tty: bool, stdin: bool) -> bool:
        """Whether the input must bypass the CRI; `node.runtime.cri.containerd_exec` says why."""
        return stdin and not tty and await self._is_containerd()
