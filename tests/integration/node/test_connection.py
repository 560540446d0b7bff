"""A node's stream against real gRPC servers: reads, admission, failover, the Lease, and older masters."""

from __future__ import annotations

import asyncio
import contextlib
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from kybern.api import errors, resources
from kybern.api.errors import StatusError
from kybern.api.records.nodes import node_claims, node_leases
from kybern.api.types import Lease, decode
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.memory_store import MemoryStore
from kybern.clock import SystemClock
from kybern.config.addresses import split
from kybern.config.models import Cluster, NodeConfig
from kybern.key import Key
from master.apiserver.grpc import nodes
from node.agent.nodestatus.lease import NAMESPACE, NodeLease
from node.connection.client import NodeClient
from node.connection.stream import State
from node.health.masters import MasterCheck
from tests.integration.apiserver.api import read
from tests.integration.apiserver.certificates import Certificates, free_address
from tests.integration.apiserver.conftest import api_server
from tests.integration.apiserver.grpc_servers import serving
from tests.waiting import eventually_async

CLUSTER = Cluster(node_lease_interval=0.5)


class Scene:
    def __init__(self, folder, stack):
        self.certificates, self.stack, self.store = Certificates(folder), stack, MemoryStore()

    async def master(self, address=""):
        api = await self.stack.enter_async_context(api_server(self.store, cluster=CLUSTER))
        server = await self.stack.enter_async_context(serving(api, self.certificates, address))
        master = SimpleNamespace(api=api, server=server, address=server.address, heard=[], counts=True)

        def receive(node):
            master.heard.append(node)
            return master.counts

        api.handlers.heartbeats.receive = receive
        return master

    def tls(self, name="n1"):
        return self.certificates.issue(f"system:node:{name}", "system:nodes")

    def client(self, *addresses, name="n1", tls=None):
        client = NodeClient(addresses, tls or self.tls(name))
        client.registration = "uid/1/token"
        self.stack.push_async_callback(client.close)
        return client

    def run(self, work):
        task = asyncio.ensure_future(work)

        async def stop():
            task.cancel()
            await asyncio.wait([task])

        self.stack.push_async_callback(stop)
        return task

    async def informer(self, client):
        informer = Informer(client, kinds.NODES)
        self.run(informer.run())
        await eventually_async(lambda: informer.has_synced, "the first list")
        return informer

    async def cable(self, master):
        """A TCP relay. `cut` silences the connections that it has; new ones work while it is `open`."""
        cable = SimpleNamespace(address=free_address(), open=True, connections=[], cut=set())

        async def copy(reader, writer, number):
            with contextlib.suppress(ConnectionError), contextlib.closing(writer):
                while data := await reader.read(1 << 16):
                    if number not in cable.cut:
                        writer.write(data)

        async def accept(reader, writer):
            cable.connections.append(number := len(cable.connections))
            if not cable.open:
                cable.cut.add(number)
            writers.append(writer)
            handlers.append(asyncio.current_task())
            with contextlib.suppress(ConnectionError):
                far_reader, far_writer = await asyncio.open_connection(*split(master.address))
                writers.append(far_writer)
                await asyncio.gather(copy(reader, far_writer, number), copy(far_reader, writer, number))

        async def close():
            server.close()
            # A connection that has just been accepted reaches its handler a few iterations later.
            for _ in range(10):
                await asyncio.sleep(0)
            while not all(handler.done() for handler in handlers):
                for writer in writers:
                    writer.transport.abort()
                await asyncio.wait(handlers, timeout=0.1)
            for writer in writers:
                writer.transport.abort()
            await asyncio.sleep(0)

        writers, handlers = [], []
        server = await asyncio.start_server(accept, *split(cable.address))
        self.stack.push_async_callback(close)
        return cable


@pytest.fixture
async def scene(tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        yield Scene(tmp_path, stack)


async def add_node(master, name, **metadata):
    return await master.api.create(resources.NODES, {"metadata": {"name": name, **metadata}}, "")


async def sees(informer, name):
    await eventually_async(lambda: informer.get(Key("", name)), f"the node sees {name}")


def address_in_use(client):
    return client.failover.stream.master.address


async def test_heartbeats_lists_watches_and_writes_share_one_connection(scene):
    master = await scene.master()
    cable = await scene.cable(master)
    for number in range(30):
        await add_node(master, f"old-{number}", annotations={"filler": "x" * 10_000})
    client = scene.client(cable.address)
    informer = await scene.informer(client)
    assert len(informer) == 30
    await client.create(resources.NODES, {"metadata": {"name": "n1"}})
    await sees(informer, "n1")
    await eventually_async(lambda: len(master.heard) > 2, "heartbeats")
    assert (set(master.heard), client.timing.heartbeat_interval) == ({"n1"}, 0.5)
    assert not client._masters._masters


async def test_a_quiet_watch_keeps_up_with_the_revision_and_a_busy_one_misses_nothing(scene):
    master = await scene.master()
    informer = await scene.informer(scene.client(master.address))
    await master.api.create(resources.NAMESPACES, {"metadata": {"name": "other"}}, "")
    await asyncio.wait_for(informer.reached((await master.api.list(resources.NODES, "")).revision), 60)
    for number in range(200):
        await add_node(master, f"n{number}")
    await asyncio.wait_for(informer.reached((await master.api.list(resources.NODES, "")).revision), 60)
    assert len(informer) == 200


async def test_a_node_learns_the_masters_time_and_revision_from_its_heartbeats(scene, monkeypatch):
    master = await scene.master()
    monkeypatch.setattr(master.api.handlers.heartbeats, "now", lambda: time.time() + 3600)
    client = scene.client(master.address)
    informer = await scene.informer(client)
    check = MasterCheck(client.failover, lambda: [informer])
    await eventually_async(lambda: client.failover.stream.revision >= informer.revision, "the revision")
    await check.look()
    (finding,) = await check.look()
    assert f"60 min behind that of the master at {master.address}" in finding.cause


async def test_a_node_learns_the_address_that_its_master_sees(scene):
    client, seen = scene.client((await scene.master()).address), []
    client.failover.on_stream = lambda stream: seen.append(stream.seen_address)
    await scene.informer(client)
    assert seen[0] == "127.0.0.1"


async def test_a_refused_read_ends_alone_and_a_cancelled_watch_is_freed(scene):
    master = await scene.master()
    client = scene.client(master.address)
    watch = scene.run(anext(client.watch(resources.NODES, since=0)))
    watchers = master.api.handlers.cacher.of(resources.NODES).watchers
    await eventually_async(lambda: list(watchers()), "the watch")
    stream = client.failover.stream
    with pytest.raises(StatusError) as refused:
        await client.list(resources.SECRETS)
    assert refused.value.code == 403
    watch.cancel()
    await eventually_async(lambda: not list(watchers()), "the watch ends")
    assert stream.state is not State.ENDED


async def test_only_a_node_gets_a_stream(scene):
    master = await scene.master()
    client = scene.client(master.address, tls=scene.certificates.issue("system:node:n1"))
    scene.run(client.list(resources.NODES))
    await eventually_async(lambda: "only a node" in client.failover.error, "the refusal")
    assert not master.heard


async def test_nodes_start_their_reads_in_turn_and_are_heard_while_they_wait(scene, monkeypatch):
    monkeypatch.setattr(nodes, "SEATS", 1)
    monkeypatch.setattr(nodes, "TURN_SECONDS", 600)
    master, served, gate = await scene.master(), [], asyncio.Event()
    listing = master.api.handlers.list

    async def gated(user, *arguments):
        served.append(user.name[-2:])
        await gate.wait()
        return await listing(user, *arguments)

    master.api.handlers.list = gated
    lists = []
    for name in ("n1", "n2", "n3"):
        lists.append(scene.run(scene.client(master.address, name=name).list(resources.NODES)))
        await eventually_async(lambda: master.heard.count(name) > 2, f"{name} is heard")  # noqa: B023
    assert served == ["n1"]
    gate.set()
    await asyncio.gather(*lists)
    assert served == ["n1", "n2", "n3"]


async def test_a_node_that_does_not_take_its_list_holds_up_no_other(scene, monkeypatch):
    monkeypatch.setattr(nodes, "SEATS", 1)
    monkeypatch.setattr(nodes, "TURN_SECONDS", 0.1)
    master, stuck = await scene.master(), asyncio.Event()
    listing = master.api.handlers.list

    async def stalling(user, *arguments):
        if user.name.endswith("n1"):
            stuck.set()
            await asyncio.Event().wait()
        return await listing(user, *arguments)

    master.api.handlers.list = stalling
    scene.run(scene.client(master.address).list(resources.NODES))
    await stuck.wait()
    await scene.informer(scene.client(master.address, name="n2"))


async def test_a_node_moves_on_from_a_master_that_stops_or_falls_silent(scene):
    masters = [await scene.master() for _ in range(3)]
    cables = {(cable := await scene.cable(master)).address: (master, cable) for master in masters}
    client = scene.client(*cables)
    informer = await scene.informer(client)
    stopped, _ = cables.pop(address_in_use(client))
    await stopped.server.stop(0)
    await add_node(stopped, "a")
    await sees(informer, "a")
    silent, cable = cables.pop(address_in_use(client))
    cable.open = False
    cable.cut.update(cable.connections)
    await add_node(silent, "b")
    await sees(informer, "b")
    assert [address_in_use(client)] == list(cables)


async def test_a_dead_connection_to_the_only_master_is_replaced(scene):
    master = await scene.master()
    cable = await scene.cable(master)
    informer = await scene.informer(scene.client(cable.address))
    # As when a NAT forgets it.
    cable.cut.update(cable.connections)
    await add_node(master, "a")
    await sees(informer, "a")


async def test_a_node_leaves_a_master_that_answers_heartbeats_but_has_lost_the_store(scene):
    masters = {master.address: master for master in [await scene.master() for _ in range(2)]}
    client = scene.client(*masters)
    await scene.informer(client)
    cut_off = masters.pop(address_in_use(client))

    async def unavailable(*_, **__):
        raise errors.unavailable("no quorum")

    cut_off.api.handlers.create = unavailable
    node = {"metadata": {"name": "n1"}}
    await eventually_async(lambda: client.create(resources.NODES, node), "the write", retry_on=(StatusError,))
    assert [address_in_use(client)] == list(masters)


async def test_a_master_that_is_found_later_is_used(scene):
    client = scene.client(free_address())
    informer = Informer(client, kinds.NODES)
    scene.run(informer.run())
    await eventually_async(lambda: client.failover.error != "no answer", "a failed attempt")
    await client.learn([(await scene.master()).address])
    await eventually_async(lambda: informer.has_synced, "the list")


async def test_only_the_holder_of_the_claim_is_heard_and_asked_for_tunnels(scene):
    master = await scene.master()
    claimed = {"name": "n1", "annotations": {node_claims.CLAIM: '{"generation":2,"token":"t"}'}}
    earlier = scene.client(master.address)
    await earlier.create(resources.NODES, {"metadata": claimed})
    await earlier.close()
    uid = read((await master.api.list(resources.NODES, "")).items[0])["metadata"]["uid"]
    master.heard.clear()
    client, asked = scene.client(master.address), []
    client.on_tunnel = lambda *request: asked.append(request)
    client.registration = f"{uid}/1/s"
    await scene.informer(client)
    connected_nodes = master.api.handlers.connected_nodes
    assert not master.heard
    assert not connected_nodes.request_tunnel("n1", "first")
    client.registration = f"{uid}/2/t"
    await eventually_async(lambda: master.heard, "a heartbeat")
    assert connected_nodes.request_tunnel("n1", "second")
    assert await eventually_async(lambda: asked, "the request") == [(master.address, "second")]
    await client.close()
    await eventually_async(lambda: not len(connected_nodes), "the master forgets the stream")


async def test_the_lease_stands_in_for_heartbeats_that_do_not_count(scene):
    master = await scene.master()
    await master.api.create(resources.NAMESPACES, {"metadata": {"name": NAMESPACE}}, "")
    client = scene.client(master.address)
    await scene.informer(client)
    config = NodeConfig("n1", "127.0.0.1", "127.0.0.1:0", [], scene.tls(), Path(), cluster=CLUSTER)
    renewer = NodeLease(config, client, SystemClock(), lambda: "uid", lambda: True)
    scene.run(renewer.run())

    async def lasting(seconds):
        lease = decode(await client.get(resources.LEASES, "n1", NAMESPACE), Lease)
        return lease if lease.spec.lease_duration_seconds == seconds else None

    async def beats():
        master.heard.clear()
        await eventually_async(lambda: len(master.heard) > 2, "heartbeats")

    rare = await eventually_async(lambda: lasting(480), "a long Lease", retry_on=(StatusError,))
    assert node_leases.grace_period(rare) == 8
    await beats()
    assert await lasting(480) == rare
    master.counts = False
    first = await eventually_async(lambda: lasting(8), "a short Lease")
    await beats()
    assert (await lasting(8)).spec.renew_time > first.spec.renew_time
    master.counts = True
    await eventually_async(lambda: lasting(480), "a long Lease again")
    await renewer.extend(restarting=True)
    await beats()
    assert node_leases.grace_period(await lasting(300)) == 300
