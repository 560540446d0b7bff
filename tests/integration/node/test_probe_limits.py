"""Probes of a server that answers without end, or with nonsense, fail and say so."""

from __future__ import annotations

import asyncio

import pytest

from kybern.api.types import Container, Pod
from kybern.api.types.pods import Probe, TcpSocketAction
from kybern.clock import SystemClock
from node.agent.prober.http import HttpProbeError, fetch
from node.agent.prober.prober import NetworkProber
from node.runtime.fake.runtime import FakeRuntime


@pytest.mark.parametrize(
    ("response", "text"),
    [
        (b"HTTP/1.1 200 OK\r\n" + b"a:\n" * 20_000 + b"\n", "more than 10000 lines"),
        (b"HTTP/1.1 100 Continue\r\n\r\n" * 10_000, "more than 10000 lines"),
        (b"HTTP/1.1 302 Found\r\nLocation: http://[\r\n\r\n", "invalid redirect"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: " + b"9" * 5000 + b"\r\n\r\n", "digits"),
    ],
    ids=["headers", "interim", "redirect", "length"],
)
async def test_a_hostile_response_fails_the_probe(response: bytes, text: str) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        with pytest.raises(HttpProbeError, match=text):
            await fetch(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/", [])


async def test_a_pod_without_an_address_is_not_probed_on_the_node() -> None:
    prober = NetworkProber(FakeRuntime(SystemClock()))
    answer = await prober.probe(Probe(tcp_socket=TcpSocketAction(port=9)), Pod(), Container(name="c"), "id", "")
    assert (answer.ok, answer.message) == (False, "the pod has no address")
