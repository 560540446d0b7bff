"""Two masters and nodes whose addresses lead nowhere, on loopback. A callback stands in for a node's stream."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from kybern import pki
from kybern.api.errors import StatusError
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from kybern.config.models import NodeConfig
from kybern.images.blob_client import BlobClient
from kybern.images.manifests import Blob, digest_of
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.pb.v1 import tunnels_pb2_grpc
from kybern.pb.v1.tunnels_pb2 import TunnelFrame
from kybern.rpc import tunnels
from kybern.rpc.agents import AgentAddress, AgentDialer
from kybern.rpc.credentials import open_channel
from kybern.rpc.server import RpcServer
from kybern.rpc.streams import send
from kybern.rpc.tunnels import TunnelClient
from master import tunnels as master_tunnels
from master.connected_nodes import ConnectedNodes
from master.interface import PodLocation
from master.rest.streaming import node_client
from master.rest.streaming.node_client import NodeAgents
from master.tunnels import Tunnels
from node.images.service import BlobService
from node.runtime.fake.runtime import FakeRuntime
from node.serving.server import Served, serving
from node.serving.stats import Page
from tests.integration.node_agent.serving import stream
from tests.integration.rest.serving import make_config, node_tls, tls
from tests.ports import free_port


class Master:
    def __init__(self, folder: Path, peers: Callable[[], list[str]]) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self.nodes = ConnectedNodes()
        self.tunnels = Tunnels(self.nodes, tls(folder, "master"), lambda: [p for p in peers() if p != self.address])
        self.dialer = AgentDialer(tls(folder, "master"), self.tunnels.open)
        self.agents = NodeAgents(self.dialer)
        self.server = RpcServer(self.address, tls(folder, "server"), [])
        self.tunnels.serve(self.server)

    async def stop(self) -> None:
        await self.agents.close()
        await self.tunnels.close()
        await self.server.stop(0)

    async def name_of(self, node: AgentAddress) -> str:
        """The name of the node that answers."""
        async with self.agents.stub(PodLocation(*node, "", "")) as stub:
            return b"".join([page.data async for page in stub.Page(pb.PageRequest(path="name"))]).decode()


class World:
    def __init__(self, folder: Path, stack: contextlib.AsyncExitStack) -> None:
        self.folder, self.stack = folder, stack
        make_config(folder)
        self.masters: list[Master] = []
        self.served: dict[str, Served] = {}
        self.real: dict[str, AgentAddress] = {}
        self.asked: list[str] = []
        # It takes connections and never answers, like a firewall that drops packets.
        self.silent = f"127.0.0.1:{stack.enter_context(socket.create_server(('127.0.0.1', 0))).getsockname()[1]}"

    def addresses(self) -> list[str]:
        return [master.address for master in self.masters]

    async def add_master(self) -> None:
        self.masters.append(master := Master(self.folder, self.addresses))
        await master.server.start()
        self.stack.push_async_callback(master.stop)

    def client(self, certificate: str, *masters: Master) -> TunnelClient:
        client = TunnelClient(tls(self.folder, certificate), lambda: [master.address for master in masters])
        self.stack.push_async_callback(client.close)
        return client

    async def join(self, name: str, master: Master | None, *, named: bool = True) -> AgentAddress:
        """Start an agent; returns it with an address at which nothing answers."""
        files, clock, address = node_tls(self.folder, name, named=named), SystemClock(), f"127.0.0.1:{free_port()}"
        config = NodeConfig(name, "127.0.0.1", address, [], files, self.folder / name)
        blobs = BlobService(config, clock, self.client(f"node-{name}", *self.masters).open)
        agent = serving(address, files, FakeRuntime(clock, 0.0), FakeClient(clock), clock, name, blobs=blobs)
        self.served[name] = await self.stack.enter_async_context(agent)
        self.served[name].service.pages.add("name", lambda: asyncio.sleep(0, Page("text/plain", name.encode())))
        self.real[name] = AgentAddress(name, address)
        if master is not None:
            self.attach(name, master)
        return AgentAddress(name, self.silent)

    def attach(self, name: str, master: Master) -> None:
        def request(tunnel: str) -> None:
            self.asked.append(name)
            self.served[name].tunnels.open(master.address, tunnel)

        self.stack.enter_context(master.nodes.attached(name, request))


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    async with contextlib.AsyncExitStack() as stack:
        world = World(tmp_path, stack)
        await world.add_master()
        await world.add_master()
        yield world


async def test_every_master_reaches_a_node_whose_address_is_silent_over_one_tunnel(world: World) -> None:
    node = await world.join("n1", world.masters[0])
    for master in world.masters:
        assert [*await asyncio.gather(master.name_of(node), master.name_of(node))] == ["n1", "n1"]
        assert await master.name_of(node) == "n1"
    assert world.asked == ["n1", "n1"]
    refused = PodLocation("n1", f"127.0.0.1:{free_port()}", "", "")
    assert (await world.masters[1].agents.stats(refused)).HasField("time")


@pytest.mark.parametrize("named", [True, False])
async def test_an_agent_without_a_stream_is_dialled_directly(world: World, *, named: bool) -> None:
    await world.join("n1", None, named=named)
    assert await world.masters[0].name_of(world.real["n1"]) == "n1"


@pytest.mark.parametrize("named", [True, False])
async def test_an_address_that_leads_to_another_node_is_not_used(world: World, *, named: bool) -> None:
    await world.join("n1", world.masters[0])
    await world.join("n2", None, named=named)
    other = world.real["n2"].address
    assert await world.masters[1].name_of(AgentAddress("n1", other)) == "n1"
    with pytest.raises(StatusError, match=r"the address leads to system:node:n2; no tunnel either: .* not connected"):
        await world.masters[1].dialer.connect(AgentAddress("n3", other))


async def test_the_error_for_a_node_that_is_not_connected(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_client, "CONNECT_TIMEOUT", 0)
    with pytest.raises(StatusError, match=r"node n1 at .* does not answer: .* not connected to a master") as raised:
        await world.masters[0].name_of(AgentAddress("n1", f"127.0.0.1:{free_port()}"))
    assert raised.value.code == 502


async def test_a_blob_goes_to_one_unreachable_node_and_from_there_to_another(world: World) -> None:
    one, two = await world.join("n1", world.masters[0]), await world.join("n2", world.masters[1])
    data = os.urandom(6 << 20)
    blob, client = Blob(digest_of(data), len(data)), BlobClient(world.masters[1].dialer)
    await client.put(one, blob, stream(*(data[at : at + (1 << 20)] for at in range(0, len(data), 1 << 20))))
    await client.copy(two, blob, one)
    assert b"".join([chunk async for chunk in client.get(two, blob)]) == data


async def test_a_node_is_reached_again_after_the_master_in_the_middle_has_gone(world: World) -> None:
    middle, asking = world.masters
    node = await world.join("n1", middle)
    connection = await asking.dialer.connect(node)
    assert await asking.name_of(node) == "n1"
    await middle.stop()
    await connection.channel.wait_for_state_change(grpc.ChannelConnectivity.READY)
    await connection.close()
    world.attach("n1", asking)
    with contextlib.suppress(StatusError):
        # It may not have noticed yet.
        await asking.name_of(node)
    assert await asking.name_of(node) == "n1"


async def test_a_dead_stream_at_this_master_does_not_hide_the_live_one_at_another(world: World) -> None:
    node = await world.join("n1", world.masters[0])
    with world.masters[1].nodes.attached("n1", lambda _: None):
        assert await world.masters[1].name_of(node) == "n1"


class SlowPipe:
    """Brings the node's bytes at 2 Mbit/s."""

    def __init__(self, pipe: tunnels.Pipe) -> None:
        self._pipe, self.write, self.close = pipe, pipe.write, pipe.close

    async def read(self) -> bytes:
        data = await self._pipe.read()
        await asyncio.sleep(len(data) / 250_000)
        return data


async def test_a_session_outlives_a_ping_that_waits_behind_its_data_on_a_slow_link(world: World) -> None:
    async def open_slowly(name: str) -> Any:
        return SlowPipe(await world.masters[0].tunnels.open(name))

    node, size = await world.join("n1", world.masters[0]), 1_500_000
    world.served["n1"].service.pages.add("large", lambda: asyncio.sleep(0, Page("text/plain", bytes(size))))
    agents = NodeAgents(AgentDialer(tls(world.folder, "master"), open_slowly))
    world.stack.push_async_callback(agents.close)
    async with agents.stub(PodLocation(*node, "", "")) as stub:
        assert sum([len(page.data) async for page in stub.Page(pb.PageRequest(path="large"))]) == size


async def accept(world: World, certificate: str, tunnel: str) -> grpc.aio.StreamStreamCall[TunnelFrame, TunnelFrame]:
    channel = open_channel(world.masters[0].address, tls(world.folder, certificate))
    world.stack.push_async_callback(channel.close)
    call = tunnels_pb2_grpc.TunnelsStub(channel).Accept()
    await send(call, TunnelFrame(id=tunnel))
    return call


async def test_only_the_node_that_was_asked_opens_a_tunnel_and_only_once(world: World) -> None:
    master, ids = world.masters[0], asyncio.Queue[str]()
    node_tls(world.folder, "n2")
    with master.nodes.attached("n1", ids.put_nowait):
        opening = asyncio.create_task(master.tunnels.open("n1"))
        tunnel = await ids.get()
        assert await (await accept(world, "node-n2", tunnel)).code() is grpc.StatusCode.NOT_FOUND
        assert await (await accept(world, "admin", tunnel)).code() is grpc.StatusCode.PERMISSION_DENIED
        call = await accept(world, "node", tunnel)
        pipe = await opening
        assert await (await accept(world, "node", tunnel)).code() is grpc.StatusCode.NOT_FOUND
        await send(call, TunnelFrame(data=b"hello"))
        assert await pipe.read() == b"hello"
        await pipe.close()


async def test_a_reader_that_stalls_stops_the_node_that_writes(world: World) -> None:
    ids = asyncio.Queue[str]()
    with world.masters[0].nodes.attached("n1", ids.put_nowait):
        opening = asyncio.create_task(world.masters[1].tunnels.open("n1"))
        call = await accept(world, "node", await ids.get())
        pipe = await opening
        with pytest.raises(TimeoutError):
            for _ in range(16):
                await asyncio.wait_for(send(call, TunnelFrame(data=bytes(1 << 20))), 0.5)
        await pipe.close()


async def test_a_user_gets_no_tunnel(world: World) -> None:
    await world.join("n1", world.masters[0])
    authority = pki.load_key_pair(world.folder / "ca.crt", world.folder / "ca.key")
    pki.issue(authority, pki.Identity("ann"), pki.utc_now()).write(world.folder / "ann.crt", world.folder / "ann.key")
    with pytest.raises(StatusError, match="tunnels are for masters, nodes and administrators"):
        await world.client("ann", world.masters[0]).open("n1")
    assert not world.asked


@pytest.mark.parametrize("limit", ["MAX_TUNNELS_TO_NODE", "MAX_TUNNELS_FROM_NODE"])
async def test_nodes_at_their_limit_leave_room_for_masters(
    world: World, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(master_tunnels, limit, 1)
    node = await world.join("n1", world.masters[0])
    await world.join("n2", None)
    client = world.client("node-n2", world.masters[1])
    first = await client.open("n1")
    with pytest.raises(StatusError, match=r"1 tunnels (to node n1|from node n2) are open, which is the limit"):
        await client.open("n1")
    assert await world.masters[1].name_of(node) == "n1"
    await first.close()
    for _ in range(1000):
        with contextlib.suppress(StatusError):
            second = await client.open("n1")
            break
        await asyncio.sleep(0.01)
    await second.close()


async def test_an_idle_tunnel_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tunnels, "IDLE_TIMEOUT", 0.05)
    one, other = socket.socketpair()
    with one, other:
        one.setblocking(False)
        other.setblocking(False)
        await asyncio.wait_for(tunnels.splice(tunnels.SocketPipe(one), tunnels.SocketPipe(other)), 30)
