"""Runs commands in the containers of a Docker engine, and attaches to their main processes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from node.runtime.docker import calls, timeouts
from node.runtime.docker.client import EngineClient
from node.runtime.docker.containers import Containers
from node.runtime.docker.errors import EngineError
from node.runtime.docker.streams import Duplex, EngineProcess
from node.runtime.interface import (
    ContainerRuntimeError,
    ExecResult,
    ProcessOptions,
    ProcessStream,
)
from node.runtime.timed_commands import TimedCommands, finish

_EXEC_START_INTERVAL = 0.1
_AS_MAIN = ProcessOptions()


class Processes:
    """Methods raise ContainerRuntimeError."""

    def __init__(self, client: EngineClient, containers: Containers) -> None:
        self._client = client
        self._containers = containers
        self._timed = TimedCommands()

    async def run(
        self,
        container_id: str,
        command: Sequence[str],
        timeout: float | None,
        options: ProcessOptions = _AS_MAIN,
        *,
        is_hook: bool = False,
    ) -> ExecResult:
        """A command that takes too long is killed, with all that it has started. The engine cannot do that."""

        async def run() -> ExecResult:
            exec_id, connection = await self._start_exec(container_id, command, options, tty=False, stdin=False)
            process = self._exec_process(exec_id, connection, tty=False)
            return await finish(process, container_id, timeout, partial(self._pid_of, exec_id), is_hook=is_hook)

        return await self._timed.run(run())

    async def close(self) -> None:
        """Kill the commands that `run` has started."""
        await self._timed.close()

    async def exec(self, container_id: str, command: Sequence[str], *, tty: bool, stdin: bool) -> ProcessStream:
        """Start a command; see `Runtime.exec`."""
        exec_id, connection = await self._start_exec(container_id, command, _AS_MAIN, tty=tty, stdin=stdin)
        return self._exec_process(exec_id, connection, tty=tty)

    async def attach(self, container_id: str, *, tty: bool, stdin: bool) -> ProcessStream:
        """Connect to a container's main process; see `Runtime.attach`."""
        inspected = await self._running(container_id)
        config = inspected["Config"]
        half_closes = bool(config.get("StdinOnce")) and not config.get("Tty")
        query = {"stream": 1, "stdin": int(stdin), "stdout": 1, "stderr": 1}
        path = await self._client.versioned(f"/containers/{container_id}/attach")
        connection = await self._client.streams.upgrade(path, query)

        async def result() -> int | None:
            state = (await self._containers.inspect(container_id))["State"]
            return None if state.get("Running") else int(state.get("ExitCode") or 0)

        async def resize(width: int, height: int) -> None:
            await self._client.call(calls.resize, container_id, width, height)

        async def pid() -> int:
            return int(inspected["State"].get("Pid") or 0)

        return EngineProcess(connection, tty=tty, result=result, resize=resize, half_closes=half_closes, pid=pid)

    async def _running(self, container_id: str) -> Mapping[str, Any]:
        """What the engine says of a container that runs."""
        inspected = await self._containers.inspect(container_id)
        if not inspected["State"].get("Running"):
            raise ContainerRuntimeError("the container is not running", reason="NotRunning")
        return inspected

    async def _start_exec(
        self, container_id: str, command: Sequence[str], options: ProcessOptions, *, tty: bool, stdin: bool
    ) -> tuple[str, Duplex]:
        try:
            exec_id = await self._client.call(calls.create_exec, container_id, list(command), tty, stdin, options)
            path = await self._client.versioned(f"/exec/{exec_id}/start")
            return exec_id, await self._client.streams.upgrade(path, body={"Detach": False, "Tty": tty})
        except EngineError as error:
            if error.status == 409:
                raise ContainerRuntimeError(str(error), reason="NotRunning") from error
            raise

    def _exec_process(self, exec_id: str, connection: Duplex, *, tty: bool) -> EngineProcess:
        async def result() -> int | None:
            inspected = await self._client.call(calls.inspect_exec, exec_id)
            return None if inspected.get("Running") or inspected.get("ExitCode") is None else int(inspected["ExitCode"])

        async def resize(width: int, height: int) -> None:
            await self._client.call(calls.resize_exec, exec_id, width, height)

        async def pid() -> int:
            return int((await self._client.call(calls.inspect_exec, exec_id)).get("Pid") or 0)

        return EngineProcess(connection, tty=tty, result=result, resize=resize, pid=pid)

    async def _pid_of(self, exec_id: str) -> int:
        """The process of a command; 0 if the engine does not tell."""
        with contextlib.suppress(ContainerRuntimeError):
            # On a busy node the command may have no process yet.
            for _ in range(round(timeouts.EXEC_START / _EXEC_START_INTERVAL)):
                inspected = await self._client.call(calls.inspect_exec, exec_id)
                if inspected.get("Pid") or inspected.get("ExitCode") is not None:
                    return int(inspected.get("Pid") or 0)
                await asyncio.sleep(_EXEC_START_INTERVAL)
        return 0
