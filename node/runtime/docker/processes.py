"""Runs commands in the containers of a Docker engine, and attaches to their main processes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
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
from node.runtime.processes import kill_member

_EXEC_START_INTERVAL = 0.1
# A command's output that is kept (probes show a line of it); the rest is read and dropped.
_MAX_EXEC_OUTPUT_BYTES = 1024 * 1024
_AS_MAIN = ProcessOptions()


class Processes:
    """Keeps no state."""

    def __init__(self, client: EngineClient, containers: Containers) -> None:
        self._client = client
        self._containers = containers

    async def run(
        self, container_id: str, command: Sequence[str], timeout: float | None, options: ProcessOptions = _AS_MAIN
    ) -> ExecResult:
        """A command that takes too long is killed."""
        exec_id, connection = await self._start_exec(container_id, command, options, tty=False, stdin=False)
        kept = bytearray()
        process = self._exec_process(exec_id, connection, tty=False)
        try:
            async with asyncio.timeout(timeout):
                async for output in process.output():
                    kept += output.data[: _MAX_EXEC_OUTPUT_BYTES - len(kept)]
                return ExecResult(await process.exit_code(), bytes(kept))
        except TimeoutError:
            await self._kill_exec(exec_id, container_id)
            text = f"the command has not ended after {timeout:g} s"
            raise ContainerRuntimeError(text, reason="Timeout") from None
        finally:
            await process.close()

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

    async def _kill_exec(self, exec_id: str, container_id: str) -> None:
        """The engine cannot end a command, and a probe that hangs would leave one behind each time."""
        with contextlib.suppress(ContainerRuntimeError):
            # On a busy node the command may have no process yet.
            for _ in range(round(timeouts.EXEC_START / _EXEC_START_INTERVAL)):
                inspected = await self._client.call(calls.inspect_exec, exec_id)
                if inspected.get("Pid") or inspected.get("ExitCode") is not None:
                    break
                await asyncio.sleep(_EXEC_START_INTERVAL)
            if inspected.get("Running") and inspected.get("Pid"):
                kill_member(int(inspected["Pid"]), container_id)
