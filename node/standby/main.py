"""The stand-in: serves an agent's sockets from its last records, until the next agent asks for them.

    python -m node.standby.main DATA_DIR DOOR QUEUE QUEUE

The numbers are file descriptors, and standard input ends when the agent has let go. The keeper of one version executes
the stand-in of the next, so these arguments must stay.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import sys
import threading
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import cast

import uvloop

from kybern.api.resources import Resource
from kybern.client import kinds
from kybern.client.informer import Informers
from kybern.client.interface import Client, ListResult, WatchEvent
from kybern.clock import SystemClock
from kybern.config.live import LiveSettings
from kybern.process import decoding
from kybern.tasks import spawn
from node.dns.stack import DnsStack
from node.network.informers import NetworkInformers
from node.network.linux import fd_store
from node.network.linux.fd_store import FdStore, ready
from node.network.local_pods import LocalPods
from node.proxy.relaying import LISTENER, Relaying
from node.standby import extension, records
from node.standby.handover import SOCKET

log = logging.getLogger(__name__)

_CHECK_INTERVAL = 0.5


class _Recorded:
    """What informers need of a client: lists that never change."""

    def __init__(self, tables: Mapping[str, list[bytes]]) -> None:
        self._tables = tables

    async def list(self, resource: Resource, **_: str) -> ListResult:
        return ListResult(items=self._tables.get(resource.qualified, []), revision=0)

    async def watch(self, _resource: Resource, **_: object) -> AsyncIterator[Sequence[WatchEvent]]:
        yield await asyncio.get_running_loop().create_future()


async def serve(data_dir: Path, door: socket.socket, store: FdStore) -> None:
    """Serve what is in the store, until an agent has taken it or nobody will."""
    relays = [Relaying(store, group) for group in {str(name[1]) for name in store.names(LISTENER)}]
    for relaying in relays:
        for route in relaying.stored():
            relaying.open(route)
    settings, tables = records.read(store)
    informers, pods = Informers(cast(Client, _Recorded(tables))), LocalPods()
    pods.follow(informers.of(kinds.PODS))
    shared, namespaces = NetworkInformers(informers), informers.of(kinds.NAMESPACES)
    live = LiveSettings(settings.cluster())
    dns = DnsStack(
        settings.network(), settings.upstream_dns, live, shared, namespaces, pods, SystemClock(), store
    ).server
    async with asyncio.TaskGroup() as tasks:
        parts = [tasks.create_task(informers.run()), tasks.create_task(dns.run(informers.synced))]
        log.info("standing in for the agent, with the names and relays that it knew last")
        replaced = threading.Event()
        if caller := records.caller_in(tables):
            arguments = caller, data_dir, SystemClock(), replaced
            # A daemon thread, because a call in flight must not delay the handover.
            threading.Thread(target=extension.ask_for_time, args=arguments, daemon=True).start()
        with door:
            agent = await _next_agent(data_dir, door)
        replaced.set()
        dns.stop_listening()
        for relaying in relays:
            await relaying.stop()
        if agent is not None:
            store.flush()
            with agent, contextlib.suppress(OSError):
                fd_store.send(agent, b"\n", store.queue())
        store.close()
        await dns.drain()
        for part in parts:
            part.cancel()


async def _next_agent(data_dir: Path, door: socket.socket) -> socket.socket | None:
    """The connection of the agent that asks for the sockets; None if none will."""
    asking = spawn(_asked(door), name="next-agent")
    while (data_dir / SOCKET).exists():
        if (await asyncio.wait([asking], timeout=_CHECK_INTERVAL))[0]:
            return asking.result()
    log.info("no agent will take the sockets over, so they are closed")
    asking.cancel()
    await asyncio.wait([asking])
    return None


async def _asked(door: socket.socket) -> socket.socket:
    while True:
        await ready(door.fileno())
        # An agent may end before it is prepared to serve.
        with contextlib.suppress(OSError), door.accept()[0] as agent:
            await ready(agent.fileno())
            if agent.recv(1):
                return agent.dup()


def main(arguments: Sequence[str]) -> None:
    """Run the stand-in."""
    logging.basicConfig(level=logging.INFO, format="kybern-standby: %(message)s")
    decoding.guard_msgspec()
    data_dir, (door, *queue) = Path(arguments[0]), map(int, arguments[1:])
    # An agent that stops in order serves until it reads this.
    with contextlib.suppress(OSError):
        os.write(0, b"\n")
    with contextlib.suppress(OSError):
        while os.read(0, 1):
            pass

    async def run() -> None:
        store = FdStore()
        store.adopt(queue)
        await serve(data_dir, socket.socket(fileno=door), store)

    uvloop.run(run())


if __name__ == "__main__":
    main(sys.argv[1:])
