"""Docker shows a container as running for good if it exits while containerd is down."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import pytest
from aiohttp import web

from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime.docker.runtime import DockerRuntime

NO_PROCESS = 1 << 23


@pytest.mark.parametrize(("pid", "expected"), [(NO_PROCESS, ["CONT"]), (os.getpid(), [])], ids=["gone", "running"])
async def test_a_running_container_without_a_process_is_signalled(pid: int, expected: list[str]) -> None:
    signals = []

    async def engine(request: web.Request) -> web.Response:
        if request.path.endswith("/kill"):
            signals.append(request.query["signal"])
            return web.json_response({"message": "containerd is still down"}, status=500)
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
        runtime = DockerRuntime(DockerConfig(endpoint=f"unix://{socket}"))
        try:
            await runtime.containers()
            await runtime.containers()
        finally:
            await runtime.close()
            await runner.cleanup()
    assert signals == expected
