"""A busy Docker engine answers some calls before what they did shows in others."""

from __future__ import annotations

from typing import Any

import pytest
from aiohttp import web

from node.runtime import timed_commands
from node.runtime.docker import config as docker_config
from node.runtime.interface import ContainerRuntimeError, PodIdentity, SandboxConfig
from tests.unit.node.runtime.docker.fake_engine import VERSION, runtime_on


async def test_a_stopped_sandbox_is_not_ready_while_the_list_still_has_it_running() -> None:
    labels = docker_config.sandbox_body(SandboxConfig(PodIdentity("default", "web", "uid")), "", 0)["Labels"]
    state = {"Status": "running", "Running": True, "Pid": 1}

    async def engine(request: web.BaseRequest) -> web.StreamResponse:
        if request.path.endswith("/stop"):
            state.update(Status="exited", Running=False, Pid=0)
            return web.Response(status=204)
        if request.path.endswith("/containers/json"):
            return web.json_response([{"Id": "s", "State": "running"}])
        if request.path.endswith("/s/json"):
            empty = dict.fromkeys(("Created", "Image", "LogPath"), "")
            return web.json_response({"Id": "s", "State": state, "Config": {"Labels": labels}, **empty})
        return web.json_response(VERSION)

    async with runtime_on(engine) as runtime:
        assert [sandbox.ready for sandbox in await runtime.sandboxes()] == [True]
        await runtime.stop_sandbox("s")
        assert [sandbox.ready for sandbox in await runtime.sandboxes()] == [False]


async def test_a_command_that_starts_only_after_its_timeout_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    killed: list[tuple[int, str]] = []
    monkeypatch.setattr(timed_commands, "kill_command", lambda *target, **_: killed.append(target))
    inspections: list[dict[str, Any]] = [{"Running": True, "ExitCode": None, "Pid": pid} for pid in (0, 42)]

    async def engine(request: web.BaseRequest) -> web.StreamResponse:
        if request.path.endswith("/c/exec"):
            return web.json_response({"Id": "e"})
        if request.path.endswith("/e/start"):
            return web.Response(status=101, headers={"Connection": "Upgrade", "Upgrade": "tcp"})
        if request.path.endswith("/e/json"):
            return web.json_response(inspections.pop(0))
        return web.json_response(VERSION)

    async with runtime_on(engine) as runtime:
        with pytest.raises(ContainerRuntimeError, match="has not ended"):
            await runtime.exec_sync("c", ["sleep", "1000"], 0)
    assert killed == [(42, "c")]


async def test_the_version_is_asked_again_only_when_a_ping_shows_another_engine() -> None:
    paths, version = [], dict(VERSION)

    async def engine(request: web.BaseRequest) -> web.StreamResponse:
        paths.append(request.path)
        return web.json_response(version, headers={"Server": f"Docker/{version['Version']} (linux)"})

    async with runtime_on(engine) as runtime:
        assert await runtime.version() == await runtime.version()
        assert (paths.count("/_ping"), paths.count("/version")) == (2, 1)
        version["Version"] = "29.0.0"
        assert (await runtime.version()).version == "29.0.0"
