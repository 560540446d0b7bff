"""docker-py makes the calls, and one that hangs holds up no other."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime.docker import timeouts
from node.runtime.docker.client import EngineClient
from node.runtime.docker.errors import ConnectionLostError
from node.runtime.docker.runtime import DockerRuntime
from node.runtime.interface import ContainerResources, ContainerRuntimeError, DeadlineError
from tests.unit.node.runtime.docker.fake_engine import VERSION, runtime_on

TIMEOUT = 10


class Engine:
    """Never answers for the container `hung`."""

    def __init__(self) -> None:
        self.agents: set[str] = set()
        self.hanging = asyncio.Semaphore(0)
        self.given_up = asyncio.Event()

    async def answer(self, request: web.BaseRequest) -> web.Response:
        self.agents.add(request.headers["User-Agent"].partition("/")[0])
        if "/hung" in request.path:
            self.hanging.release()
            try:
                await asyncio.Event().wait()
            finally:
                self.given_up.set()
        if "/garbled" in request.path:
            return web.Response(text="<html>")
        return web.json_response([] if request.path.endswith("/json") else VERSION)


@pytest.fixture
def engine() -> Engine:
    return Engine()


@pytest.fixture
async def runtime(engine: Engine) -> AsyncIterator[DockerRuntime]:
    async with runtime_on(engine.answer) as docker:
        yield docker


async def test_docker_py_runs_the_containers(engine, runtime):
    await runtime.start_container("c")
    await runtime.update_container("c", ContainerResources(cpu_shares=2))
    await runtime.stop_container("c", 1)
    await runtime.remove_container("c")
    assert engine.agents == {"docker-sdk-python"}


@pytest.mark.parametrize(
    "settings",
    ['{"auths": {"registry.example": {"auth": ""}}}', '{"auths": {"registry.example": null}}', '{"proxies": null}'],
)
async def test_the_docker_settings_of_the_agents_user_stop_no_call(runtime, tmp_path, monkeypatch, settings):
    (tmp_path / "config.json").write_text(settings)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    assert (await runtime.version()).version == VERSION["Version"]
    await runtime.stop_container("c", 1)


async def test_calls_that_hang_hold_up_no_other_pod(engine, runtime):
    calls = [runtime.exec_sync("hung", ["true"], 1) for _ in range(40)]
    calls += [runtime.stop_container("hung", 3600) for _ in range(40)]
    calls += [runtime.attach("hung", tty=False, stdin=False) for _ in range(110)]
    tasks = [asyncio.ensure_future(call) for call in calls]
    try:
        async with asyncio.timeout(TIMEOUT):
            for _ in tasks:
                await engine.hanging.acquire()
            await runtime.start_container("c")
            assert await runtime.images() == await runtime.containers() == []
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


@pytest.mark.parametrize("end", ["cancellation", "timeout", "close"])
async def test_a_call_that_is_given_up_ends_its_connection(engine, runtime, monkeypatch, end):
    await runtime.version()
    monkeypatch.setattr(timeouts, "START", 0.5 if end == "timeout" else 3600)
    call = asyncio.ensure_future(runtime.remove_image("hung"))
    await engine.hanging.acquire()
    if end == "cancellation":
        call.cancel()
    elif end == "close":
        await runtime.close()
    async with asyncio.timeout(TIMEOUT):
        with pytest.raises(
            {"cancellation": asyncio.CancelledError, "timeout": DeadlineError}.get(end, ConnectionLostError)
        ):
            await call
        await engine.given_up.wait()
    if end != "close":
        await runtime.start_container("c")


async def test_a_timeout_does_not_change_what_other_pods_get(monkeypatch):
    monkeypatch.setitem(VERSION, "ApiVersion", "1.44")
    async with RawTestServer(Engine().answer, host="127.0.0.1") as server, contextlib.AsyncExitStack() as stack:
        client = EngineClient(DockerConfig(endpoint=f"tcp://127.0.0.1:{server.port}"))
        stack.push_async_callback(client.close)
        await client.version()
        with pytest.raises(DeadlineError):
            await client.call(lambda docker: docker.start("hung"), seconds=0.1)
        assert client.has_annotations


async def test_an_answer_that_is_not_json_is_no_outage(runtime):
    with pytest.raises(ContainerRuntimeError, match="not JSON") as raised:
        await runtime.image("garbled")
    assert not raised.value.unavailable


async def test_a_start_that_never_reached_the_engine_has_not_taken_effect():
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        runtime = DockerRuntime(DockerConfig(endpoint=f"tcp://127.0.0.1:{refusing.getsockname()[1]}"))
        with pytest.raises(ContainerRuntimeError, match="cannot be reached") as raised:
            await runtime.start_container("c")
        await runtime.close()
    assert raised.value.unavailable
    assert not isinstance(raised.value, ConnectionLostError)
