"""The requests with which a node tries its Ingress proxy and its routing of Services, against servers on loopback."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest

from node.health import visits
from node.proxy import connections
from node.proxy.model import Target
from tests.ports import free_port

HOST = IPv4Address("127.0.0.1")


@pytest.fixture
def hung(monkeypatch: pytest.MonkeyPatch) -> Iterator[Target]:
    """A port at which the kernel accepts connections, and no program reads them."""
    monkeypatch.setattr(connections, "CONNECT_TIMEOUT", 0.5)
    with socket.create_server((str(HOST), 0)) as server:
        yield Target(HOST, server.getsockname()[1])


async def test_a_proxy_that_accepts_connections_and_answers_no_request_is_silent(hung: Target) -> None:
    assert await connections.visit(hung) == errno.ETIME
    (finding,) = await visits.of_proxy(lambda: hung)
    assert finding.reason == "IngressProxySilent"


async def test_a_proxy_that_answers_and_a_node_without_one_have_no_finding() -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(answer, str(HOST), 0) as server:
        assert await visits.of_proxy(lambda: Target(HOST, server.sockets[0].getsockname()[1])) == []
    assert await visits.of_proxy(lambda: None) == []


async def test_services_are_unreachable_only_if_their_endpoints_answer_without_them(hung: Target) -> None:
    closed = Target(HOST, free_port())
    assert [finding.reason for finding in await visits.try_service(closed, [hung])] == ["ServicesUnreachable"]
    assert await visits.try_service(hung, [hung]) == []
    assert await visits.try_service(closed, [hung, closed]) == []
