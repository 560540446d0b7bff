"""An engine that is killed during a start lists the container as created afterwards, although it may have run."""

import tempfile
from pathlib import Path

import pytest
from aiohttp import web

from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime.docker import config
from node.runtime.docker.runtime import DockerRuntime
from node.runtime.interface import ContainerRuntimeError, ContainerState

LABELS = {config.POD_UID: "u", config.POD_NAME: "p", config.POD_NAMESPACE: "default"}


@pytest.mark.parametrize(
    ("afterwards", "state", "reason"),
    [("created", ContainerState.EXITED, "ContainerStatusUnknown"), ("running", ContainerState.RUNNING, "")],
)
async def test_it_is_not_offered_for_a_second_start(afterwards, state, reason):
    async def engine(request):
        if request.path.endswith("/start"):
            request.transport.abort()
            return web.Response()
        if request.path.endswith("/containers/json"):
            return web.json_response([{"Id": "c", "State": afterwards}])
        if request.path.endswith("/c/json"):
            empty = dict.fromkeys(("Created", "Image", "LogPath"), "")
            return web.json_response(
                {"Id": "c", "State": {"Status": afterwards}, "Config": {"Labels": LABELS}, **empty}
            )
        return web.json_response({"Version": "20.10.24", "ApiVersion": "1.41", "MinAPIVersion": "1.12"})

    runner = web.ServerRunner(web.Server(engine))
    await runner.setup()
    # Not tmp_path, which is too long for a socket.
    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder, "docker.sock")
        await web.UnixSite(runner, socket).start()
        runtime = DockerRuntime(DockerConfig(endpoint=f"unix://{socket}"))
        try:
            with pytest.raises(ContainerRuntimeError):
                await runtime.start_container("c")
            (container,) = await runtime.containers()
        finally:
            await runtime.close()
            await runner.cleanup()
    assert (container.state, container.reason) == (state, reason)
