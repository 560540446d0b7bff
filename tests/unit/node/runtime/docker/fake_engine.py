"""A runtime on an engine whose answers a test writes."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from aiohttp import web

from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime.docker.runtime import DockerRuntime

VERSION = {"Version": "28.2.2", "ApiVersion": "1.41", "MinAPIVersion": "1.24"}


@contextlib.asynccontextmanager
async def runtime_on(
    engine: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]],
) -> AsyncIterator[DockerRuntime]:
    """The engine's handler is cancelled when the runtime closes the connection."""
    runner = web.ServerRunner(web.Server(engine, handler_cancellation=True))
    await runner.setup()
    # Not tmp_path, which is too long for a socket.
    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder, "docker.sock")
        await web.UnixSite(runner, socket, backlog=1024).start()
        runtime = DockerRuntime(DockerConfig(endpoint=f"unix://{socket}"))
        try:
            yield runtime
        finally:
            await runtime.close()
            await runner.cleanup()
