"""When the agent serves cluster DNS and the relays: from taking their sockets over until handing them on."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from kybern.tasks import supervise
from node.dns.server import DnsServer
from node.network.linux.fd_store import FdStore
from node.proxy.loopback import LoopbackPorts
from node.standby.extension import Caller
from node.standby.handover import Handover
from node.standby.records import Recorder

# Stub resolvers give up after about this many seconds.
_LIST_TIMEOUT = 10.0

_Wait = Callable[[], Awaitable[None]]


class AgentSockets:
    """Runs `dns` and `relays`, whose sockets are in `store`. Without a `handover` they end with this process.

    `lists` wait for the informers that DNS needs. `namespaces` waits for the one that only the names on Compose's
    shared networks need, so that its failure holds nothing up for long.
    """

    def __init__(
        self,
        store: FdStore,
        dns: DnsServer,
        relays: Sequence[LoopbackPorts],
        recorder: Recorder,
        handover: Handover | None,
        lists: Sequence[_Wait],
        namespaces: _Wait,
    ) -> None:
        self._store = store
        self._dns = dns
        self._relays = relays
        self._recorder = recorder
        self._handover = handover
        self._lists = lists
        self._namespaces = namespaces
        self._has_listed = False
        self._relaying: list[asyncio.Task[None]] = []

    async def run(self) -> None:
        """Serve until cancelled."""
        if self._handover is not None:
            await self._handover.take(self._listed)
        async with asyncio.TaskGroup() as tasks:

            def start(name: str, run: _Wait) -> asyncio.Task[None]:
                return tasks.create_task(supervise(name, run), name=name)

            start("cluster DNS", partial(self._dns.run, self._listed_or_late))
            self._relaying = [start("ports on loopback", ports.run) for ports in self._relays]
            if self._handover is not None:
                start("standby", partial(self._keep, self._handover))

    def set_caller(self, caller: Caller | None) -> None:
        """Say in whose name the stand-in asks the masters to wait if this process is killed."""
        self._recorder.set_caller(caller)

    async def hand_over(self, *, free_ports: bool = False) -> None:
        """Let the stand-in serve, without a pause. For an agent that is about to end, and asks for time itself.

        With `free_ports` the relays end here, and the stand-in gets only DNS.
        """
        self.set_caller(None)
        if self._handover is None or not await self._handover.wake():
            return
        for task in self._relaying:
            task.cancel()
        await asyncio.wait(self._relaying)
        for ports in self._relays if free_ports else ():
            await ports.free()
        self._dns.stop_listening()
        self.close()
        await self._dns.drain()

    def close(self) -> None:
        """Leave the sockets to the keeper, if there is one. The relays must have stopped."""
        self._recorder.stop()
        self._store.close()
        if self._handover is not None:
            self._handover.release()

    async def _keep(self, handover: Handover) -> None:
        await self._listed()
        self._recorder.start()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._recorder.follow_settings(), name="dns-settings")
            tasks.create_task(handover.keep(), name="keeper")

    async def _listed(self) -> None:
        if self._has_listed:
            return
        for listed in self._lists:
            await listed()
        with suppress(TimeoutError):
            async with asyncio.timeout(_LIST_TIMEOUT):
                await self._namespaces()
        self._has_listed = True

    async def _listed_or_late(self) -> None:
        """A late answer is better than SERVFAIL. But names outside the cluster must not wait for a master for ever."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_LIST_TIMEOUT):
                await self._listed()
