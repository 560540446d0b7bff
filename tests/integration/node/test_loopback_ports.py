"""Host ports on loopback addresses. The pod is a server on 127.0.0.2."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Iterator
from ipaddress import IPv4Address
from typing import Any

import msgspec
import pytest
from typing_extensions import override

from kybern.api.types import Pod
from kybern.api.types.base import Object
from kybern.key import Key
from node.network.linux.fd_store import FdStore
from node.network.local_pods import LocalPods, PlacedPod
from node.network.problems import ObjectProblems
from node.proxy.loopback import LoopbackPorts
from node.proxy.loopback_relays import PodRelays, relays_of
from tests.ports import free_port
from tests.waiting import eventually_async

POD = "127.0.0.2"
RESERVED = 22


def placed(*ports: dict[str, Any]) -> PlacedPod:
    containers = [{"name": "c", "image": "i", "ports": ports}]
    document = {"metadata": {"name": "web", "namespace": "default", "uid": "u"}, "spec": {"containers": containers}}
    return PlacedPod(msgspec.convert(document, Pod), IPv4Address(POD))


class Node(LocalPods, ObjectProblems):
    """The pods of a node, at most one, and what is said about it."""

    pod: PlacedPod | None = None

    def __init__(self) -> None:
        super().__init__()
        self.said: list[str] = []

    @override
    def get(self, key: Key) -> PlacedPod | None:
        return self.pod

    @override
    def all(self) -> Iterator[PlacedPod]:
        return iter([self.pod] if self.pod else [])

    @override
    def report(self, part: str, about: Object, message: str, *, of_node: bool = False) -> None:
        self.said.append(message)

    async def start(self, **port: Any) -> str:
        """Run a pod with that port; returns its problem."""
        self.said.clear()
        self.pod = placed({"hostIP": "127.0.0.1", **port})
        self._notify(self.pod.pod.key)

        async def said() -> list[str]:
            return self.said

        return (await eventually_async(said, "the pod is looked at"))[0]


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    pods = Node()
    store = FdStore()
    store.queue()
    task = asyncio.create_task(LoopbackPorts(PodRelays(pods, None), pods, {("tcp", RESERVED)}, store).run())
    yield pods
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
    store.close()


def test_which_ports_are_relayed() -> None:
    addresses = ("", "192.0.2.1", "::1", "127.0.0.5")
    pod = placed(*({"containerPort": 80, "hostPort": 8080, "hostIP": address} for address in addresses))
    assert [relay.address[0] for relay in relays_of(pod, None)] == ["::1", "127.0.0.5", "127.0.0.1"]


async def test_tcp_is_relayed_until_the_port_changes(node: Node) -> None:
    async def shout(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((await reader.read()).upper())
        writer.close()

    port = free_port()
    async with await asyncio.start_server(shout, POD, 0) as server:
        assert await node.start(hostPort=port, containerPort=server.sockets[0].getsockname()[1]) == ""
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with contextlib.closing(writer):
            writer.write(b"a" * 300_000)
            writer.write_eof()
            assert await reader.read() == b"A" * 300_000
    assert "the node uses that port itself" in await node.start(hostPort=RESERVED, containerPort=80)
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", port)


async def test_urgent_data_does_not_stall_a_connection(node: Node) -> None:
    port = free_port()
    with socket.create_server((POD, 0)) as listener:
        listener.settimeout(60)
        assert await node.start(hostPort=port, containerPort=listener.getsockname()[1]) == ""
        with socket.create_connection(("127.0.0.1", port)) as client:
            client.sendall(b"before!", socket.MSG_OOB)
            client.sendall(b" after")
        server, _ = await asyncio.to_thread(listener.accept)
        with server, server.makefile("rb") as stream:
            server.settimeout(60)
            assert await asyncio.to_thread(stream.read) == b"before after"


async def test_udp_is_relayed(node: Node) -> None:
    port = free_port()
    with socket.socket(type=socket.SOCK_DGRAM) as server, socket.socket(type=socket.SOCK_DGRAM) as client:
        server.bind((POD, 0))
        server.settimeout(60)
        client.settimeout(60)
        assert await node.start(hostPort=port, containerPort=server.getsockname()[1], protocol="UDP") == ""
        client.sendto(b"ping", ("127.0.0.1", port))
        data, sender = await asyncio.to_thread(server.recvfrom, 99)
        server.sendto(data.upper(), sender)
        assert await asyncio.to_thread(client.recvfrom, 99) == (b"PING", ("127.0.0.1", port))


@pytest.mark.parametrize(("protocol", "kind"), [("TCP", socket.SOCK_STREAM), ("UDP", socket.SOCK_DGRAM)])
async def test_a_program_of_the_host_keeps_its_port(node: Node, protocol: str, kind: int) -> None:
    with socket.socket(type=kind) as program:
        program.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        program.bind(("127.0.0.1", 0))
        if protocol == "TCP":
            program.listen()
        problem = await node.start(hostPort=program.getsockname()[1], containerPort=80, protocol=protocol)
    assert problem.endswith("is not served on 127.0.0.1: address already in use")
