"""Docker pulls a digest that it knows without asking the registry, so the credentials are checked separately."""

from __future__ import annotations

import contextlib
import tempfile
from pathlib import Path

import pytest
from aiohttp import web

from node.runtime.docker import pull
from node.runtime.docker.http import EngineError, EngineHttp

REFERENCE = "reg.example/app@sha256:" + "0" * 64


@pytest.mark.parametrize(
    ("status", "message", "present", "pulled"),
    [
        (200, "", True, True),
        (401, "", False, False),
        (500, "no basic auth credentials", False, False),
        (500, "timeout", True, False),
        (500, "timeout", False, True),
    ],
)
async def test_a_pull_by_digest_needs_the_consent_of_the_registry(
    status: int, message: str, present: bool, pulled: bool
) -> None:
    methods = []

    async def engine(request: web.BaseRequest) -> web.Response:
        methods.append(request.method)
        return web.json_response({"message": message}, status=status if "/distribution/" in request.path else 200)

    runner = web.ServerRunner(web.Server(engine))
    await runner.setup()
    # Not tmp_path, which is too long for a socket.
    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder, "docker.sock")
        await web.UnixSite(runner, socket).start()
        try:
            with contextlib.nullcontext() if pulled else pytest.raises(EngineError):
                await pull.pull(EngineHttp(f"unix://{socket}"), "/v1.41", REFERENCE, None, present=present)
        finally:
            await runner.cleanup()
    assert ("POST" in methods) is pulled
