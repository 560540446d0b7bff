"""Probes over real sockets on loopback."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
import msgspec
import pytest
from aiohttp import web
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from kybern.api.records.compose import hidden_commands
from kybern.api.resources import SECRETS
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import LifecycleHandler
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from node.agent.api_sources import ApiSources
from node.agent.prober.prober import NetworkProber
from node.agent.prober.worker import ProbeResult
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import DeadlineError, ExecResult
from tests.integration.node.probing import ask
from tests.ports import free_port


@pytest.fixture
def prober() -> NetworkProber:
    return NetworkProber(FakeRuntime(SystemClock()))


@pytest.fixture
async def port() -> AsyncIterator[int]:
    released = asyncio.Event()

    async def answer(request: web.Request) -> web.Response:
        path = request.path
        if path == "/slow":
            await released.wait()
        if path == "/moved":
            return web.Response(status=302, headers={"Location": "http://192.0.2.1/"})
        if path.startswith("/to/"):
            # Followed on the same host, also to another port or page.
            return web.Response(status=301, headers={"Location": f"http://127.0.0.1:{port}/{path[4:]}"})
        if path == "/round":
            return web.Response(status=307, headers={"Location": "round"})
        if path == "/header":
            return web.Response(status=200 if request.headers.get("X-Who") == "me" else 403)
        return web.Response(status=500 if path == "/bad" else 200, text="x" * 100_000)

    app = web.Application()
    app.router.add_get("/{path:.*}", answer)
    runner = web.AppRunner(app, shutdown_timeout=0)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    port = runner.addresses[0][1]
    yield port
    released.set()
    await runner.cleanup()


@pytest.mark.parametrize(
    ("path", "ok"),
    [
        ("/", True),
        ("good", True),
        ("/with space?and=query", True),
        ("/moved", True),
        ("/to/good", True),
        ("/to/bad", False),
        ("/round", False),
        ("/bad", False),
        ("/header", False),
    ],
)
async def test_http_probe(prober: NetworkProber, port: int, path: str, ok: bool) -> None:
    assert (await ask(prober, port, httpGet={"path": path, "port": "web"})).ok is ok


async def test_http_probe_failures_have_a_reason(prober: NetworkProber, port: int) -> None:
    bad = await ask(prober, port, httpGet={"path": "/bad", "port": port})
    assert bad.message == "HTTP probe failed with statuscode: 500"
    slow = await ask(prober, port, httpGet={"path": "/slow", "port": port}, timeoutSeconds=1)
    assert slow == ProbeResult(False, "no answer within 1 s")
    named = await ask(prober, port, httpGet={"port": "nonsense"})
    assert named == ProbeResult(False, "there is no port 'nonsense'")
    headers = [{"name": "X-Who", "value": "me"}]
    assert (await ask(prober, port, httpGet={"path": "/header", "port": port, "httpHeaders": headers})).ok


async def test_http_probe_redirect_to_another_host_succeeds_with_a_warning(prober: NetworkProber, port: int) -> None:
    moved = await ask(prober, port, httpGet={"path": "/moved", "port": port})
    assert (moved.ok, moved.warning) == (True, True)
    assert moved.message.startswith("Probe terminated redirects")


@pytest.mark.parametrize(
    ("head", "body"),
    [
        ("Content-Security-Policy: " + "a" * 100_000, "ok"),
        ("Transfer-Encoding: chunked\r\nContent-Length: 2", "2\r\nok\r\n0\r\n\r\n"),
        ("".join(f"X-{number}: y\r\n" for number in range(500)) + "Content-Length: 2", "ok"),
        ("no colon here\r\nContent-Length: 2\r\ncontent-length: 2", "ok"),
    ],
)
async def test_http_probe_accepts_nonconforming_responses(prober: NetworkProber, head: str, body: str) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(f"HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}".encode())
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        assert await ask(prober, port, httpGet={"port": port}) == ProbeResult(True, "ok")


async def test_http_probe_fails_on_a_non_http_response(prober: NetworkProber) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 mail ready\r\n")
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        answer = await ask(prober, port, httpGet={"port": port})
    assert not answer.ok
    assert 'malformed HTTP response "220 mail ready"' in answer.message


async def test_tcp_probe(prober: NetworkProber, port: int) -> None:
    unused_port = free_port()
    assert (await ask(prober, port, tcpSocket={"port": port})).ok
    refused = await ask(prober, port, tcpSocket={"port": unused_port})
    assert not refused.ok
    assert str(unused_port) in refused.message


async def test_grpc_probe(prober: NetworkProber) -> None:
    server = grpc.aio.server()
    servicer = health.aio.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        assert (await ask(prober, 0, grpc={"port": port})).ok
        await servicer.set("db", health_pb2.HealthCheckResponse.NOT_SERVING)
        assert not (await ask(prober, 0, grpc={"port": port, "service": "db"})).ok
        assert "NOT_FOUND" in (await ask(prober, 0, grpc={"port": port, "service": "none"})).message
    finally:
        await server.stop(0)
    assert not (await ask(prober, 0, grpc={"port": free_port()}, timeoutSeconds=1)).ok


async def test_lifecycle_hooks(prober: NetworkProber, port: int) -> None:
    spec = msgspec.convert({"name": "main"}, ContainerSpec)

    async def run(seconds: float = 5, **action: Any) -> ProbeResult:
        return await prober.hook(msgspec.convert(action, LifecycleHandler), spec, "none", "127.0.0.1", seconds)

    assert (await run(httpGet={"path": "/", "port": port})).ok
    assert not (await run(httpGet={"path": "/bad", "port": port})).ok
    assert (await run(sleep={"seconds": 0})).ok
    assert not (await run(0.05, sleep={"seconds": 30})).ok
    assert not (await run(exec={"command": ["x"]})).ok


async def test_a_command_gets_the_probes_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    async def exec_sync(container_id: str, command: list[str], timeout: float, **_: object) -> None:
        raise DeadlineError(f"after {timeout:g} s")

    monkeypatch.setattr(runtime := FakeRuntime(SystemClock()), "exec_sync", exec_sync)
    result = await ask(NetworkProber(runtime), 0, exec={"command": ["sleep", "9"]}, timeoutSeconds=7)
    assert not result.ok
    assert "7 s" in result.message


async def test_a_hidden_health_check_runs_in_an_image_without_a_shell(monkeypatch: pytest.MonkeyPatch) -> None:
    async def exec_sync(container_id: str, command: tuple[str, ...], timeout: float, **_: object) -> ExecResult:
        ran.append(list(command))
        return ExecResult(126, b'exec: "/bin/sh": no such file') if command[0] == "/bin/sh" else ExecResult(0, b"")

    ran: list[list[str]] = []
    monkeypatch.setattr(runtime := FakeRuntime(SystemClock()), "exec_sync", exec_sync)
    client, name = FakeClient(SystemClock()), f"{hidden_commands.PREFIX}HEALTHCHECK"
    data = {name: base64.b64encode(b"/app check 'a $$ b'").decode()}
    client.put(SECRETS, {"metadata": {"namespace": "shop", "name": "env"}, "data": data})
    variable = {"name": name, "valueFrom": {"secretKeyRef": {"name": "env", "key": name}}}
    container = {"name": "c", "env": [variable], "readinessProbe": {"exec": {"command": hidden_commands.running(name)}}}
    pod = msgspec.convert({"metadata": {"namespace": "shop", "name": "p"}, "spec": {"containers": [container]}}, Pod)
    prober, (spec,) = NetworkProber(runtime, sources=ApiSources(client)), pod.spec.containers
    assert spec.readiness_probe is not None
    for _ in range(2):
        assert (await prober.probe(spec.readiness_probe, pod, spec, "id", "")).ok
    assert ran == [hidden_commands.running(name), *2 * [["/app", "check", "a $$ b"]]]
