"""A node's trial connections to endpoints, on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import http.server
import socket
from collections.abc import Sequence
from ipaddress import IPv4Address
from unittest import mock

import pytest

from kybern.connections import MAX_ENDPOINTS
from kybern.key import Key
from node.proxy.connections import Endpoints, try_endpoints
from node.proxy.model import Target

LOOPBACK = IPv4Address("127.0.0.1")


async def no_policies(_: Target) -> Sequence[Key]:
    return ()


async def errors_at(*targets: Target) -> list[int]:
    response = await try_endpoints(lambda: {"http": targets}, no_policies, as_proxy=False)
    return [attempt.error for attempt in response.attempts]


async def test_a_listening_port_is_reached() -> None:
    with socket.create_server((str(LOOPBACK), 0)) as server:
        assert await errors_at(Target(LOOPBACK, server.getsockname()[1])) == [0]


async def test_a_closed_port_refuses() -> None:
    with socket.socket() as bound:
        bound.bind((str(LOOPBACK), 0))
        assert await errors_at(Target(LOOPBACK, bound.getsockname()[1])) == [errno.ECONNREFUSED]


async def test_an_endpoint_that_has_left_meanwhile_is_not_reported() -> None:
    with socket.create_server((str(LOOPBACK), 0)) as server:
        states = iter(list[Endpoints]([{"http": [Target(LOOPBACK, server.getsockname()[1])]}, {"http": []}]))
        assert not (await try_endpoints(lambda: next(states), no_policies, as_proxy=False)).attempts


@pytest.mark.parametrize(("endpoints", "tried"), [(MAX_ENDPOINTS, MAX_ENDPOINTS), (3 * MAX_ENDPOINTS, MAX_ENDPOINTS)])
async def test_a_large_service_is_sampled(endpoints: int, tried: int) -> None:
    with socket.create_server((str(LOOPBACK), 0)) as server:
        port = server.getsockname()[1]
        assert len(await errors_at(*(Target(LOOPBACK + n, port) for n in range(endpoints)))) == tried


async def test_a_sites_pod_must_react_to_a_connection(monkeypatch) -> None:
    monkeypatch.setattr("node.proxy.connections.CONNECT_TIMEOUT", 0.5)
    answering = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as hung, contextlib.closing(answering):
        ports = hung.getsockname()[1], answering.sockets[0].getsockname()[1]
        targets = [Target(IPv4Address("127.0.0.1"), port) for port in ports]
        response = await try_endpoints(lambda: {"http": targets}, no_policies, as_proxy=True)
    assert {each.port: each.error for each in response.attempts} == dict(zip(ports, (errno.ETIME, 0), strict=True))


async def test_a_web_server_that_is_tried_sees_no_request() -> None:
    server = http.server.HTTPServer((str(LOOPBACK), 0), http.server.BaseHTTPRequestHandler)
    with server, mock.patch.object(server.RequestHandlerClass, "log_message") as log:
        trial = try_endpoints(lambda: {"http": [Target(LOOPBACK, server.server_port)]}, no_policies, as_proxy=True)
        response, _ = await asyncio.gather(trial, asyncio.to_thread(server.handle_request))
    assert ([each.error for each in response.attempts], log.called) == ([0], False)
