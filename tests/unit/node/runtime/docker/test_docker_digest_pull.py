"""Docker pulls a digest that it knows without asking the registry, so the credentials are checked separately."""

from __future__ import annotations

import base64
import contextlib
from pathlib import Path

import pytest
from aiohttp import web

from node.runtime.docker import pull
from node.runtime.docker.errors import EngineError
from tests.unit.node.runtime.docker.fake_engine import VERSION, runtime_on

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
    status: int, message: str, present: bool, pulled: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    methods = []

    async def engine(request: web.BaseRequest) -> web.Response:
        methods.append(request.method)
        if "/distribution/" in request.path:
            assert base64.urlsafe_b64decode(request.headers["X-Registry-Auth"]) == b"{}"
            return web.json_response({"message": message}, status=status)
        return web.json_response(VERSION)

    # The logins of the agent's own user are not the pod's.
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "config.json").write_text('{"auths": {"reg.example": {"auth": "dTpw"}}}')
    async with runtime_on(engine) as runtime:
        with contextlib.nullcontext() if pulled else pytest.raises(EngineError):
            await pull.pull(runtime._client, REFERENCE, None, present=present)
    assert ("POST" in methods) is pulled
