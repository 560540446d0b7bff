"""Docker shows a container as running for good if it exits while containerd is down."""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from kybern.clock import SystemClock
from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime.docker.runtime import DockerRuntime

NO_PROCESS = 1 << 23


class SetClock(SystemClock):
    seconds = 0.0

    def monotonic(self) -> float:
        return self.seconds


@contextlib.asynccontextmanager
async def listed_once(pid: int, answer: str, clock: SetClock) -> AsyncIterator[tuple[DockerRuntime, list[str]]]:
    """A runtime that has seen one running container, and the signals that its engine gets."""
    signals: list[str] = []

    async def engine(request: web.Request) -> web.Response:
        if request.path.endswith("/kill"):
            signals.append(request.query["signal"])
            if answer == "refused":
                return web.json_response({"message": "containerd is still down"}, status=500)
            if answer == "lost":
                assert request.transport is not None
                request.transport.close()
            return web.Response(status=204)
        if request.path.endswith("/containers/json"):
            return web.json_response([{"Id": "c", "State": "running"}])
        if request.path.endswith("/c/json"):
            state = {"Status": "running", "Running": True, "Pid": pid}
            empty = dict.fromkeys(("Created", "Image", "LogPath"), "")
            return web.json_response({"Id": "c", "State": state, "Config": {"Labels": {}}, **empty})
        return web.json_response({"Version": "20.10.24", "ApiVersion": "1.41", "MinAPIVersion": "1.12"})

    runner = web.ServerRunner(web.Server(engine))  # type: ignore[arg-type]
    await runner.setup()
    # Not tmp_path, which is too long for a socket.
    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder, "docker.sock")
        await web.UnixSite(runner, socket).start()
        runtime = DockerRuntime(DockerConfig(endpoint=f"unix://{socket}"), clock=clock)
        try:
            await runtime.containers()
            yield runtime, signals
        finally:
            await runtime.close()
            await runner.cleanup()


@pytest.mark.parametrize(("pid", "count"), [(NO_PROCESS, 2), (os.getpid(), 0)], ids=["gone", "running"])
async def test_a_running_container_without_a_process_is_signalled_until_the_engine_accepts(pid, count):
    async with listed_once(pid, "refused", SetClock()) as (runtime, signals):
        await runtime.containers()
        await runtime.containers()
    assert signals == ["CONT"] * count


@pytest.mark.parametrize("answer", ["accepted", "lost"])
async def test_no_second_signal_is_sent_while_the_engine_may_wait_after_the_first(answer):
    async with listed_once(NO_PROCESS, answer, clock := SetClock()) as (runtime, signals):
        await asyncio.gather(runtime.containers(), runtime.containers())
        clock.seconds = 11
        await runtime.containers()
        assert signals == ["CONT"]
        clock.seconds = 60
        await runtime.containers()
    assert signals == ["CONT", "CONT"]
