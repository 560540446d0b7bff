"""What relays leave in the descriptor store's queue, on the event loop that agents use."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket

import pytest
import uvloop

from node.network.linux import fd_store
from node.network.linux.fd_store import FdStore
from node.proxy import relaying
from node.proxy.relaying import Relaying, Route
from tests.ports import free_port
from tests.waiting import eventually_async

HOST = "127.0.0.1"


@pytest.fixture(autouse=True)
def no_flush_by_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fd_store, "_FLUSH_DELAY", 3600.0)


def after_a_kill(store: FdStore) -> FdStore:
    """The store of the next process, which finds all that was queued."""
    queue, following = [os.dup(end) for end in store.queue()], FdStore()
    store._cancel_flush()
    store.close()
    following.adopt(queue)
    return following


def test_a_udp_client_is_served_whose_flow_ended_just_before_a_kill(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main(client: socket.socket, target: socket.socket) -> None:
        async def passes(data: bytes) -> bool:
            client.sendto(data, (HOST, route.port))
            await asyncio.sleep(0.01)
            with contextlib.suppress(BlockingIOError):
                while True:
                    if target.recv(9, socket.MSG_DONTWAIT) == data:
                        return True
            return False

        route, store = Route("udp", HOST, free_port(), *target.getsockname()), FdStore()
        store.queue()
        (first := Relaying(store, "pod")).open(route)
        await eventually_async(lambda: passes(b"first"), "a datagram arrives")
        await eventually_async(lambda: not store.names("relayed"), "the flow ends")
        await first.stop()
        with contextlib.closing(after_a_kill(store)) as following:
            (second := Relaying(following, "pod")).open(route)
            try:
                await eventually_async(lambda: passes(b"second"), "a datagram arrives after the kill")
                await eventually_async(lambda: not following.names("relayed"), "the flow ends again")
            finally:
                await second.stop()

    monkeypatch.setattr(relaying, "_UDP_IDLE_TIMEOUT", 0.05)
    with socket.socket(type=socket.SOCK_DGRAM) as client, socket.socket(type=socket.SOCK_DGRAM) as target:
        target.bind((HOST, 0))
        uvloop.run(main(client, target))


def test_short_connections_leave_few_descriptors_queued() -> None:
    """Linux counts them for the user, and refuses to pass any for a process whose limit of open files is lower."""

    async def main() -> int:
        store = FdStore()
        store.queue()
        async with await asyncio.start_server(lambda _, writer: writer.close(), HOST, 0) as server:
            route = Route("tcp", HOST, free_port(), *server.sockets[0].getsockname())
            (relays := Relaying(store, "pod")).open(route)
            for _ in range(200):
                reader, writer = await asyncio.open_connection(HOST, route.port)
                await reader.read()
                writer.close()
            await relays.stop()
        with contextlib.closing(after_a_kill(store)) as following:
            return sum(len(following.get(name)) for name in following.names())

    assert uvloop.run(main()) < 256
