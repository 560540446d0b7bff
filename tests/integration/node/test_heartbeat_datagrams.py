"""What changes between nodes and masters in a large cluster: heartbeats over UDP, and rare pings."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.heartbeat_datagrams import ROUND, DatagramSender
from kybern.client.heartbeats import HeartbeatSender
from kybern.client.interface import EventType
from kybern.client.memory_store import MemoryStore
from kybern.config.addresses import split
from kybern.pb.v1 import objects_pb2 as pb
from kybern.pb.v1 import objects_pb2_grpc
from kybern.rpc.heartbeat_datagrams import Kind, Session
from kybern.rpc.objects import resource_message
from master.apiserver.grpc.heartbeat_datagrams import DatagramListener
from master.apiserver.handlers import ApiHandlers
from master.heartbeats import Heartbeats
from tests.integration.apiserver.certificates import Certificates, free_address
from tests.integration.apiserver.conftest import api_server
from tests.integration.apiserver.test_grpc import connected, serving
from tests.waiting import eventually_async


@pytest.fixture
async def large(tmp_path, monkeypatch):
    """A leader for which any cluster is large, and the client of the node n1."""
    for module in ("master.heartbeats", "master.apiserver.grpc.heartbeats"):
        monkeypatch.setattr(f"{module}.LARGE_CLUSTER_SIZE", -1)
    seen = SimpleNamespace(heard=[], on_stream=0, term=SimpleNamespace(remaining=1.0))
    answer = Heartbeats.answer

    async def counted(*arguments):
        seen.on_stream += 1
        return await answer(*arguments)

    monkeypatch.setattr(Heartbeats, "answer", counted)
    certificates = Certificates(tmp_path)
    async with (
        api_server(MemoryStore()) as api,
        serving(api, certificates) as server,
        connected([server.address], certificates.issue("system:node:n1", "system:nodes")) as seen.client,
    ):
        seen.address, seen.sender = server.address, HeartbeatSender(seen.client.heartbeat_streams, 60)
        with api.handlers.heartbeats.receiving(seen.term, lambda name, _: seen.heard.append(name)):
            yield seen
        seen.sender.close()


def bound(address):
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    try:
        sock.bind(split(address))
    except OSError:
        sock.close()
        return None
    return sock


async def test_heartbeats_use_datagrams_while_the_term_and_the_stream_last(large):
    assert [await large.sender.send() for _ in range(4)] == [True] * 4
    assert (large.heard, large.on_stream) == (["n1"] * 4, 1)
    large.term.remaining = 0.0
    assert not await large.sender.send()
    assert len(large.heard) == 4
    (await eventually_async(lambda: bound(large.address), "the port closes with the last session")).close()


async def test_heartbeats_stay_on_the_stream_if_the_port_is_taken(large, caplog):
    with bound(large.address):
        assert [await large.sender.send() for _ in range(3)] == [True] * 3
    assert large.on_stream == 3
    assert caplog.text.count("cannot listen on") == 1


async def test_a_watch_on_a_channel_with_frequent_pings_ends_with_a_transient_error(large, monkeypatch):
    monkeypatch.setattr("kybern.client.masters._DRAIN_SECONDS", 0)
    async with contextlib.aclosing(large.client.watch(resources.NODES, since=0)) as watch:
        # A bookmark or an object shows that the watch is open.
        await large.client.create(resources.NODES, {"metadata": {"name": "n1"}})
        await anext(watch)
        reading = asyncio.ensure_future(anext(watch))
        await large.sender.send()
        with pytest.raises(StatusError) as caught:
            await drain(reading, watch)
    assert caught.value.transient
    await eventually_async(large.sender.send, "heartbeats go on over the new channel")
    assert await large.client.get(resources.NODES, "n1")


def connections_to(address):
    """The local ports of established TCP connections."""
    port = f":{split(address)[1]:04X}"
    rows = [line.split() for name in ("tcp", "tcp6") for line in Path("/proc/net", name).read_text().splitlines()]
    return {row[1] for row in rows if row[2].endswith(port) and row[3] == "01"}


async def test_a_replaced_channel_disconnects_without_a_garbage_collection(large, monkeypatch, request):
    monkeypatch.setattr("kybern.client.masters._DRAIN_SECONDS", 0)
    gc.disable()
    request.addfinalizer(gc.enable)
    with contextlib.suppress(StatusError):
        await large.client.get(resources.NODES, "n1")
    (old,) = connections_to(large.address)

    async def replaced():
        with contextlib.suppress(StatusError):
            await large.sender.send()
        now = connections_to(large.address)
        return now and old not in now

    await eventually_async(replaced, "only the new channel is connected")


async def test_a_node_of_a_crowded_master_gets_later_changes_in_one_batch(tmp_path, monkeypatch):
    paused, resume = asyncio.Event(), asyncio.Event()

    async def pause(_):
        paused.set()
        await resume.wait()

    monkeypatch.setattr("master.apiserver.grpc.service.MANY_WATCHES", 0)
    monkeypatch.setattr("master.apiserver.grpc.service.asyncio", SimpleNamespace(sleep=pause))
    certificates = Certificates(tmp_path)
    async with (
        api_server(MemoryStore()) as api,
        serving(api, certificates) as server,
        connected([server.address], certificates.issue("system:node:n1", "system:nodes")) as node,
    ):
        since = (await api.list(resources.NODES, "")).revision
        await api.create(resources.NODES, {"metadata": {"name": "a"}}, "")
        watch: Any = node.watch(resources.NODES, since=since)
        async with contextlib.aclosing(watch):
            assert len(await anext(watch)) == 1
            await paused.wait()
            for name in "bcd":
                await api.create(resources.NODES, {"metadata": {"name": name}}, "")
            await api.list(resources.NODES, "")
            resume.set()
            assert [event.type for event in await anext(watch)][:3] == [EventType.ADDED] * 3


async def drain(reading, watch):
    await reading
    async for _ in watch:
        pass


async def test_only_a_new_authentic_heartbeat_counts():
    heard, address = [], free_address()

    def accept(node):
        heard.append(node)
        return True

    listener = DatagramListener(address, accept)
    one, other = listener.add("n1"), listener.add("n2")
    assert one is not None
    assert other is not None
    beat = one.session.encode(5, Kind.HEARTBEAT)
    ignored = [
        b"",
        beat[:-1],
        beat + b"x",
        Session(one.session.id, other.session.key).encode(6, Kind.HEARTBEAT),
        Session().encode(6, Kind.HEARTBEAT),
        one.session.encode(7, Kind.ACCEPTED),
    ]
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.connect(split(address))
        for datagram in (*ignored, beat, beat, one.session.encode(4, Kind.HEARTBEAT)):
            sock.send(datagram)
        answers = [one.session.decode(await loop.sock_recv(sock, 100)) for _ in range(3)]
    listener.remove(one)
    listener.remove(other)
    assert answers == [(5, Kind.ACCEPTED), (5, Kind.REFUSED), (4, Kind.REFUSED)]
    assert heard == ["n1"]


async def test_a_blocked_port_is_tried_only_now_and_then(caplog):
    address = free_address()
    with bound(address):
        sender = DatagramSender(address, Session())
        assert not any([await sender.beat(0.01) for _ in range(2 * ROUND)])
        sender.close()
    assert sender.sequence == 3 + 2
    assert caplog.text.count("does not answer over UDP") == 1


@pytest.mark.parametrize(("size", "interval"), [(1, 0), (0, 300)])
async def test_bookmarks_are_rare_from_a_large_clusters_first_watch_on(large, monkeypatch, size, interval):
    monkeypatch.setattr("master.apiserver.grpc.service.LARGE_CLUSTER_SIZE", size)
    await large.client.create(resources.NODES, {"metadata": {"name": "n1"}})
    request = pb.WatchRequest(resource=resource_message(resources.SERVICES), allow_rare_bookmarks=True)

    async def first_message(channel):
        call = objects_pb2_grpc.ObjectsStub(channel).Watch(request)
        try:
            return await call.read()
        finally:
            call.cancel()

    assert (await large.client.read_from(first_message)).bookmark_interval_seconds == interval


async def test_a_node_of_a_large_cluster_starts_one_list_or_watch_at_a_time(large, monkeypatch):
    running, most, resolve = [], [], ApiHandlers.resolve

    async def slowly(*arguments):
        running.append(1)
        most.append(len(running))
        await asyncio.sleep(0.05)
        running.pop()
        return await resolve(*arguments)

    async def first_events():
        async with contextlib.aclosing(large.client.watch(resources.NODES, since=0)) as watch:
            await anext(watch)
            # An open watch holds up nothing.
            await large.client.list(resources.SERVICES)

    await large.client.create(resources.NODES, {"metadata": {"name": "n1"}})
    await large.sender.send()
    monkeypatch.setattr(ApiHandlers, "resolve", slowly)
    await asyncio.gather(first_events(), first_events(), large.client.list(resources.NODES))
    assert most == [1] * 5
