"""Runs a command in a container to its end, and kills its processes at its time limit. For both backends."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from kybern.tasks import spawn, stop
from node.runtime.interface import ContainerRuntimeError, ExecResult, ProcessStream
from node.runtime.processes import kill_command

T = TypeVar("T")

# A command's output that is kept (probes show a line of it); the rest is read and dropped.
MAX_OUTPUT_BYTES = 1024 * 1024


class TimedCommands:
    """Has a task for each command. Callers have limits of their own, and may leave before the command has started."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    async def run(self, command: Coroutine[Any, Any, T]) -> T:
        """Wait for a coroutine that starts a command and calls `finish`. It goes on if the caller is cancelled."""
        task = spawn(command, name="timed command", expected=(ContainerRuntimeError,))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        await asyncio.wait([task])
        return task.result()

    async def close(self) -> None:
        """Kill the commands that still run, since nobody would enforce their limits."""
        await stop(*self._tasks, expected=(ContainerRuntimeError,))


async def finish(
    process: ProcessStream,
    container_id: str,
    timeout: float | None,
    pid: Callable[[], Awaitable[int]],
    *,
    is_hook: bool,
) -> ExecResult:
    """Read a command to its end, and close it. `pid` gives its process on the host, or 0.

    Raises:
        ContainerRuntimeError: with the reason `Timeout` when it has taken too long.
    """
    kept = bytearray()
    try:
        async with asyncio.timeout(timeout):
            async for output in process.output():
                kept += output.data[: MAX_OUTPUT_BYTES - len(kept)]
            return ExecResult(await process.exit_code(), bytes(kept))
    except (TimeoutError, asyncio.CancelledError) as error:
        if leader := await pid():
            # At the agent's end, any command may be a hook that is half done.
            at_once = is_hook or isinstance(error, asyncio.CancelledError)
            await asyncio.to_thread(kill_command, leader, container_id, at_once=at_once)
        if isinstance(error, TimeoutError):
            raise ContainerRuntimeError(f"the command has not ended after {timeout:g} s", reason="Timeout") from None
        raise
    finally:
        await process.close()
