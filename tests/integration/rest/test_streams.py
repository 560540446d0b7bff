"""Logs, shells and forwarded ports: the real kubectl, and raw WebSockets, with a node agent behind the server."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import aiohttp
import pytest

from kybern.api.errors import StatusError
from kybern.api.resources import PODS
from kybern.client import remote_command
from kybern.client.kubeconfig import read_access
from kybern.client.rest import Api
from kybern.formats import packing
from kybern.spdy.frames import Encoder
from tests.integration.rest.agent import FakeAgent
from tests.integration.rest.double import DoubleHandlers
from tests.integration.rest.serving import Kubectl, Served
from tests.packed import unpacked_sizes
from tests.ports import free_port
from tests.waiting import eventually_async

POD = "/api/v1/namespaces/default/pods/p"
# kubectl speaks WebSocket by itself, and SPDY when it is told to.
WAYS = [
    pytest.param({}, id="websocket"),
    pytest.param({"KUBECTL_REMOTE_COMMAND_WEBSOCKETS": "false", "KUBECTL_PORT_FORWARD_WEBSOCKETS": "false"}, id="spdy"),
]


@pytest.fixture(autouse=True)
def pod(handlers: DoubleHandlers, agent: FakeAgent) -> None:
    """A pod with two containers."""
    document = {
        "metadata": {"name": "p", "namespace": "default"},
        "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}, {"name": "d", "image": "i"}]},
        "status": {"phase": "Running"},
    }
    handlers.client.put(PODS, document)


async def test_logs(agent: FakeAgent, kubectl: Kubectl) -> None:
    assert await kubectl("logs", "p", "-c", "d", "--tail=2", "--since=1h", "--timestamps", "--limit-bytes=100") == (
        "line 0\nline 1\n"
    )
    request = agent.requests[-1]
    assert (request.container.pod, request.container.container, request.timestamps) == ("p", "d", True)
    assert (request.tail_lines, request.limit_bytes) == (2, 100)
    assert request.HasField("since")
    for follow in ("--follow=false", "--follow=true"):
        refused = await kubectl.run("logs", "p", "-c", "c", "--previous", follow)
        assert (refused.code, refused.out) == (1, "")
        assert "previous terminated container not found" in refused.err


async def test_the_log_of_one_stream(agent: FakeAgent, served: Served) -> None:
    async with served.session() as session:
        for stream, code in (("Stderr", 200), ("All", 200), ("Other", 400)):
            async with session.get(f"{POD}/log?stream={stream}") as response:
                assert response.status == code
    assert [request.stream for request in agent.requests] == ["stderr", ""]


async def test_logs_follow_until_the_client_disconnects(agent: FakeAgent, served: Served) -> None:
    async with served.session() as session:
        response = await session.get(f"{POD}/log?follow=true")
        async with asyncio.timeout(10):
            assert await response.content.readline() == b"line 0\n"
            response.close()
            await agent.ended.wait()


async def test_empty_logs_are_a_valid_response(agent: FakeAgent, served: Served) -> None:
    async with served.session() as session, session.get(f"{POD}/log?tailLines=0") as response:
        assert (response.status, response.content_type, await response.read()) == (200, "text/plain", b"")


async def test_unreachable_node(handlers: DoubleHandlers, served: Served) -> None:
    handlers.agent_address = f"127.0.0.1:{free_port()}"
    async with served.session() as session, session.get(f"{POD}/log") as response:
        status = await response.json()
        assert response.status == 502
        assert "the agent of node n1" in status["message"]


@pytest.mark.parametrize("way", WAYS)
async def test_exec(agent: FakeAgent, handlers: DoubleHandlers, kubectl: Kubectl, way: dict[str, str]) -> None:
    assert await kubectl("exec", "p", "-c", "d", "--", "echo", "a  b", "c", **way) == "a  b c\n"
    start = agent.requests[-1]
    assert (start.container.container, list(start.command), start.stdin) == ("d", ["echo", "a  b", "c"], False)
    assert handlers.calls[-1][2] == ("d", "create")
    failed = await kubectl.run("exec", "p", "--", "fail", "oops", "3", **way)
    assert failed.code == 3
    assert "oops" in failed.err
    assert await kubectl("exec", "-i", "p", "--", "cat", stdin="typed\n" * 20_000, **way) == "typed\n" * 20_000
    assert len(await kubectl("exec", "p", "--", "big", **way)) == 4 << 20


@pytest.mark.parametrize("way", WAYS)
async def test_node_errors_reach_the_client(kubectl: Kubectl, way: dict[str, str]) -> None:
    result = await kubectl.run("exec", "p", "-c", "c", "--", "gone", **way)
    assert (result.code, "the container is not running" in result.err) == (1, True)


@pytest.mark.parametrize("way", WAYS)
async def test_attach(agent: FakeAgent, kubectl: Kubectl, way: dict[str, str]) -> None:
    out = await kubectl("attach", "-i", "p", "-c", "c", stdin="hello\n", **way)
    assert out == "attached\nhello\n"
    assert agent.requests[-1].stdin


@pytest.mark.parametrize("way", WAYS)
async def test_terminal_resize(agent: FakeAgent, kubectl: Kubectl, way: dict[str, str]) -> None:
    main, terminal = os.openpty()
    os.set_blocking(main, False)
    process = await asyncio.create_subprocess_exec(
        *kubectl.command("exec", "-it", "p", "-c", "c", "--", "sh"),
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        env=kubectl.environment(**way),
    )
    try:
        async with asyncio.timeout(20):
            await eventually_async(lambda: agent.sizes, "kubectl sends the terminal size")
            start = agent.requests[-1]
            assert (start.tty, start.stdin, start.stderr) == (True, True, False)
            os.write(main, b"\x04")
    finally:
        process.kill()
        await process.wait()
        os.close(main)
        os.close(terminal)


@asynccontextmanager
async def forwarded(kubectl: Kubectl, port: int, way: dict[str, str]) -> AsyncIterator[int]:
    """A local port that kubectl forwards."""
    local = free_port()
    process = await asyncio.create_subprocess_exec(
        *kubectl.command("port-forward", "p", f"{local}:{port}"),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=kubectl.environment(**way),
    )
    assert process.stdout is not None
    try:
        async with asyncio.timeout(20):
            assert b"Forwarding from" in await process.stdout.readline()
        yield local
    finally:
        process.kill()
        await process.communicate()


@pytest.mark.parametrize("way", WAYS)
async def test_port_forward(agent: FakeAgent, kubectl: Kubectl, way: dict[str, str]) -> None:
    async def ask(port: int, text: bytes) -> bytes:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(text)
        async with asyncio.timeout(20):
            answer = await reader.read()
        writer.close()
        return answer

    async with forwarded(kubectl, 80, way) as port:
        big = b"abc" * 100_000 + b"quit\n"
        answers = await asyncio.gather(*(ask(port, text) for text in (b"quit\n", big, b"x quit\n")))
    assert list(answers) == [b"QUIT\n", big.upper(), b"X QUIT\n"]
    assert agent.requests[-1].port == 80
    async with forwarded(kubectl, 81, way) as port:
        assert await ask(port, b"hello") == b""


async def reached(agent: FakeAgent) -> None:
    """Wait until the node has been asked."""
    await eventually_async(lambda: agent.requests, "the node gets a request")


async def test_a_client_may_send_input_and_leave(agent: FakeAgent, served: Served) -> None:
    async with served.session() as session:
        for protocols in ((), ("v4.channel.k8s.io",)):
            url = f"{POD}/exec?command=take&stdin=1&stdout=1"
            async with session.ws_connect(url, protocols=protocols) as socket:
                await socket.send_bytes(b"\0" + b"x" * 200_000)
            async with asyncio.timeout(10):
                assert await agent.taken.get() == b"x" * 200_000


async def test_a_spdy_client_may_send_input_and_leave(agent: FakeAgent, served: Served) -> None:
    host, _, port = served.config.rest_address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port), ssl=served.context())
    head = f"POST {POD}/exec?command=take&stdin=1 HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
    writer.write(f"{head}X-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\n".encode())
    async with asyncio.timeout(10):
        assert b" 101 " in await reader.readuntil(b"\r\n\r\n")
    encoder = Encoder()
    writer.write(encoder.syn_stream(1, {"streamtype": "error"}) + encoder.syn_stream(3, {"streamtype": "stdin"}))
    writer.write(b"".join(encoder.data(3, b"y" * 50_000) for _ in range(4)))
    writer.close()
    with contextlib.suppress(OSError):
        # The server still says something.
        await writer.wait_closed()
    async with asyncio.timeout(10):
        assert await agent.taken.get() == b"y" * 200_000


@pytest.mark.parametrize(
    ("protocols", "chosen", "messages"),
    [
        ((), None, [b"\1", b"\2no", b"\3command terminated with non-zero exit code: 7"]),
        (("channel.k8s.io",), "channel.k8s.io", [b"\1", b"\2no", b"\3command terminated with non-zero exit code: 7"]),
        (
            ("base64.channel.k8s.io",),
            "base64.channel.k8s.io",
            ["1", "2bm8=", "3" + base64.b64encode(b"command terminated with non-zero exit code: 7").decode()],
        ),
    ],
)
async def test_legacy_websocket_channel_protocols(
    served: Served, protocols: tuple[str, ...], chosen: str | None, messages: list[bytes | str]
) -> None:
    async with served.session() as session:
        url = f"{POD}/exec?command=fail&command=no&command=7&stdout=1&stderr=1"
        async with session.ws_connect(url, protocols=protocols) as socket:
            assert socket.protocol == chosen
            assert [message.data async for message in socket] == messages


async def test_input_in_base64(served: Served) -> None:
    async with served.session() as session:
        url = f"{POD}/exec?command=cat&stdin=1&stdout=1"
        async with session.ws_connect(url, protocols=("base64.channel.k8s.io",)) as socket:
            assert await socket.receive_str(timeout=10) == "1"
            await socket.send_str("0" + base64.b64encode(b"typed").decode())
            assert await socket.receive_str(timeout=10) == "1" + base64.b64encode(b"typed").decode()


async def test_messages_are_small_enough_for_every_client(served: Served) -> None:
    bound = 32 * 1024
    async with served.session() as session:
        for protocol in ("v5.channel.k8s.io", "base64.channel.k8s.io"):
            async with session.ws_connect(f"{POD}/exec?command=big&stdout=1", protocols=(protocol,)) as socket:
                assert max([len(message.data) async for message in socket]) <= bound
        async with session.ws_connect(f"{POD}/portforward?ports=80") as socket:
            await socket.send_bytes(b"\0" + b"x" * 100_000 + b"quit\n")
            sizes = [len(message.data) async for message in socket]
            assert sum(sizes) > 100_000
            assert max(sizes) <= bound


async def test_a_log_over_a_websocket(served: Served) -> None:
    async with served.session() as session:
        for protocols in ((), ("binary.k8s.io",)):
            async with session.ws_connect(f"{POD}/log?tailLines=2", protocols=protocols) as socket:
                assert b"".join([message.data async for message in socket]) == b"line 0\nline 1\n"
        async with session.ws_connect(f"{POD}/log?tailLines=1", protocols=("base64.binary.k8s.io",)) as socket:
            assert base64.b64decode(await socket.receive_str(timeout=10)) == b"line 0\n"
        with pytest.raises(aiohttp.WSServerHandshakeError) as caught:
            await session.ws_connect(f"{POD}/log?previous=1")
        assert caught.value.status == 400


async def test_websocket_disconnect_ends_the_process(agent: FakeAgent, served: Served) -> None:
    async with served.session() as session:
        url = f"{POD}/exec?command=sleep&stdout=1"
        async with session.ws_connect(url, protocols=("v5.channel.k8s.io",)) as socket:
            assert (await socket.receive_bytes(timeout=10)) == b"\x01"
            await reached(agent)
        async with asyncio.timeout(10):
            await agent.ended.wait()


async def test_shutdown_ends_exec_sessions(agent: FakeAgent, served: Served) -> None:
    async with served.session() as session:
        url = f"{POD}/exec?command=sleep&stdout=1"
        async with session.ws_connect(url, protocols=("v4.channel.k8s.io",)) as socket:
            await reached(agent)
            stopping = asyncio.create_task(served.server.stop())
            async with asyncio.timeout(10):
                assert (await socket.receive()).data == b"\x01"
                assert (await socket.receive()).type is aiohttp.WSMsgType.CLOSE
                await stopping
                await agent.ended.wait()


@pytest.mark.parametrize(
    ("query", "protocol", "code"),
    [
        ("command=ls&stdout=1", "v9.channel.k8s.io", 403),
        ("stdout=1", "v5.channel.k8s.io", 400),
        ("command=ls", "v5.channel.k8s.io", 400),
        ("command=ls&stdout=1&container=none", "v5.channel.k8s.io", 400),
    ],
)
async def test_invalid_exec_requests(served: Served, query: str, protocol: str, code: int) -> None:
    async with served.session() as session:
        with pytest.raises(aiohttp.WSServerHandshakeError) as caught:
            await session.ws_connect(f"{POD}/exec?{query}", protocols=(protocol,))
        assert caught.value.status == code


async def test_a_refused_exec_has_its_reason(served: Served) -> None:
    async with Api(read_access([served.kubeconfig()])) as api:
        with pytest.raises(StatusError, match="not found"):
            async with api.socket(f"{POD}-gone/exec", [("command", "ls"), ("stdout", "1")], "v5.channel.k8s.io"):
                pass


async def test_numbered_channels_forward_ports(served: Served) -> None:
    async with served.session() as session:
        async with session.ws_connect(f"{POD}/portforward?ports=80,81", protocols=("v4.channel.k8s.io",)) as socket:
            heads = [await socket.receive_bytes(timeout=10) for _ in range(4)]
            assert heads == [b"\0P\0", b"\1P\0", b"\2Q\0", b"\3Q\0"]
            problem = await socket.receive_bytes(timeout=10)
            assert problem[:1] == b"\3"
            assert b"connection refused" in problem
            await socket.send_bytes(b"\0quit\n")
            assert await socket.receive_bytes(timeout=10) == b"\0QUIT\n"
            assert (await socket.receive(timeout=10)).type is aiohttp.WSMsgType.CLOSE
        with pytest.raises(aiohttp.WSServerHandshakeError):
            await session.ws_connect(f"{POD}/portforward?ports=x", protocols=("v4.channel.k8s.io",))


async def test_the_outcome_is_a_status_on_channel_3(served: Served) -> None:
    async with served.session() as session:
        url = f"{POD}/exec?command=fail&command=no&command=7&stdout=1&stderr=1"
        async with session.ws_connect(url, protocols=("v5.channel.k8s.io", "v4.channel.k8s.io")) as socket:
            assert socket.protocol == "v5.channel.k8s.io"
            messages = [message.data async for message in socket]
    assert messages[:2] == [b"\1", b"\2no"]
    assert messages[2][:1] == b"\3"
    assert json.loads(messages[2][1:])["details"]["causes"][0]["message"] == "7"


async def test_garbage_after_an_upgrade_to_spdy_harms_nothing(served: Served) -> None:
    host, _, port = served.config.rest_address.rpartition(":")
    for junk in (os.urandom(5000), b"\x80\x03\x00\x01\x00\x00\x00\x0e" + b"\0" * 14, b"\x80\x03\0\6\0\0\0\4\0\0\0\1"):
        reader, writer = await asyncio.open_connection(host, int(port), ssl=served.context())
        head = f"POST {POD}/portforward HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
        writer.write(f"{head}X-Stream-Protocol-Version: portforward.k8s.io\r\n\r\n".encode())
        async with asyncio.timeout(10):
            assert b" 101 " in await reader.readline()
            writer.write(junk)
            writer.write_eof() if writer.can_write_eof() else None
            await asyncio.sleep(0.05)
            writer.close()
    async with served.session() as session, session.get(POD) as response:
        assert response.status == 200


@pytest.mark.parametrize("case", ["packed", "terminal", "old master"])
async def test_exec_is_packed_in_both_directions(served: Served, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    rows, output, sizes = b"row\n" * 10_000, bytearray(), unpacked_sizes(monkeypatch)
    if case == "old master":
        monkeypatch.setattr("master.rest.streaming.remotecommand.packing", SimpleNamespace(PROTOCOL="unknown"))

    async def stdin() -> AsyncIterator[bytes]:
        yield rows

    async def terminal() -> AsyncIterator[tuple[int, int]]:
        yield 80, 24

    streams = remote_command.Streams(output.extend, len, stdin(), terminal() if case == "terminal" else None)
    code = await remote_command.execute(Api(read_access([served.kubeconfig()])), "default", "p", "c", ["cat"], streams)
    assert (code, rows in output, sizes) == (0, True, [len(rows) + 1] * 2 if case == "packed" else [])


async def test_input_that_cannot_be_read_fails_the_command(served: Served) -> None:
    async def stdin() -> AsyncIterator[bytes]:
        yield b"the first rows"
        raise OSError("the disk has failed")

    api, streams = Api(read_access([served.kubeconfig()])), remote_command.Streams(len, len, stdin())
    async with asyncio.timeout(30):
        with pytest.raises(OSError, match="the disk has failed"):
            await remote_command.execute(api, "default", "p", "c", ["cat"], streams)


async def test_packed_input_that_holds_too_much_ends_an_exec(served: Served) -> None:
    url = f"{POD}/exec?command=cat&stdin=true&stdout=true"
    async with served.session() as session, session.ws_connect(url, protocols=[packing.PROTOCOL]) as socket:
        await socket.send_bytes(bytes([packing.CHANNEL]) + packing.pack(bytes(packing.MAX_BLOCK_BYTES + 1)))
        *_, outcome = [message.data async for message in socket]
    assert json.loads(outcome[1:])["code"] == 400
