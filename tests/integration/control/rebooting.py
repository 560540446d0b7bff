"""Machines that reboot on virtual time, and the command's way to the real API."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import secrets
from collections.abc import AsyncIterator
from typing import Any

import msgspec

from cli.cluster.reboots import request_and_follow
from kybern.api import errors, resources
from kybern.api.records.nodes import reboots
from kybern.api.records.nodes.reboots import Request, State
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.config.live import LiveSettings
from kybern.config.models import Reboots
from kybern.document import Document
from kybern.pb.v1.machine_pb2 import MachineDescription
from kybern.problems import PROBLEMS, Problems
from kybern.struct import replace
from master.controllers.reboots.controller import RebootController
from master.controllers.reboots.machines import Machine, Masters
from tests.integration.control.served import ServedWorld, serving


class Site:
    """A `MachineAccess` with the machines behind it. It also stands in for the command's client."""

    def __init__(self, world: ServedWorld, nodes: int, masters: tuple[str, ...], tasks: asyncio.TaskGroup) -> None:
        self.world = world
        self.master_names = masters
        self.boots = dict.fromkeys([*(f"n{number + 1}" for number in range(nodes)), *masters], 0)
        self.rebooted: list[str] = []
        self.down: set[str] = set()
        # Those that stay off once they go down, that ask for a reboot, and whose member of the store lags.
        self.broken: set[str] = set()
        self.required: set[str] = set()
        self.lagging: set[str] = set()
        # The nodes that have the name of a master, and are another machine.
        self.namesakes: set[str] = set()
        # By how much a reboot changes the boot id.
        self.boot_step = 1
        self.calls = 0
        self.settings = LiveSettings(world.cluster)
        self.problems = Problems(world.clock.monotonic)
        self._tasks = tasks

    async def masters(self) -> Masters:
        self.calls += 1
        up = [name for name in self.master_names if name not in self.down]
        return Masters(
            {name: f"192.0.2.{at + 1}:6444" for at, name in enumerate(self.master_names)},
            leader=self.master_names[0],
            serving=dict.fromkeys(up, "1"),
            voters=frozenset(self.master_names),
            revisions={name: 0 if name in self.lagging else 1 << 60 for name in up},
        )

    async def describe(self, machine: Machine) -> MachineDescription:
        self.calls += 1
        if not machine.is_master and machine.node not in self.namesakes:
            machine = dataclasses.replace(machine, name=machine.node)
        if machine.name in self.down:
            raise errors.unavailable("no connection")
        required = machine.name in self.required
        return MachineDescription(boot_id=self._boot_id(machine.name), can_reboot=True, reboot_required=required)

    async def reboot(self, machine: Machine, boot_id: str) -> str:
        if (await self.describe(machine)).boot_id == boot_id:
            assert not self.down - self.broken, "two machines are down at once"
            self.rebooted.append(machine.name)
            self.switch_off(machine.name)
            if machine.name not in self.broken:
                self._tasks.create_task(self.switch_on(machine.name, after=20))
        return ""

    def _boot_id(self, name: str) -> str:
        return f"{name}-{self.boots[name]}"

    def switch_off(self, name: str) -> None:
        self.down.add(name)
        self.world.agents.down.add(self._node_on(name))

    def _node_on(self, machine: str) -> str:
        return "" if machine in self.namesakes else machine.removeprefix("node/")

    async def switch_on(self, name: str, after: float = 0) -> None:
        await asyncio.sleep(after)
        self.boots[name] += self.boot_step
        self.down.discard(name)
        node = self._node_on(name)
        self.world.agents.down.discard(node)
        if self.world.client.read(resources.NODES, node):
            status = {"status": {"nodeInfo": {"bootID": self._boot_id(name)}}}
            await self.world.client.patch(resources.NODES, node, status, subresource="status")

    @contextlib.asynccontextmanager
    async def leading(self) -> AsyncIterator[None]:
        """The reboot controller of one leader."""
        world = self.world
        context = ControllerContext(world.client, Informers(world.client), clock=world.clock, live=self.settings)
        token = PROBLEMS.set(self.problems)
        async with asyncio.TaskGroup() as tasks:
            parts = [tasks.create_task(part.run()) for part in (RebootController(context, self), context.informers)]
            PROBLEMS.reset(token)
            try:
                yield
            finally:
                for part in parts:
                    part.cancel()

    def configure(self, **settings: Any) -> None:
        self.settings.set(replace(self.world.cluster, reboots=Reboots(**settings)))

    async def command(self, action: Any, *machines: str, force: bool = False) -> None:
        """`kybern cluster reboot`, until it ends."""
        client: Any = self
        await request_and_follow(
            client, Request(secrets.token_hex(4), action, machines, force) if action else None, print
        )

    async def begin(self, *machines: str) -> None:
        """The same from a laptop that is closed as soon as the reboots have begun."""
        task = asyncio.create_task(self.command("reboot", *machines))
        await self.world.until(lambda: task.done() or self.state.under_way is not None)
        await asyncio.sleep(0.6)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task

    async def ask(self, method: str, path: str, query: object, body: bytes = b"", seconds: float = 0) -> bytes:
        if method == "GET":
            return await self.world.client.get(resources.CONFIG_MAPS, reboots.NAME, reboots.NAMESPACE)
        return await self.world.client.create(resources.CONFIG_MAPS, msgspec.json.decode(body), reboots.NAMESPACE)

    async def patch(self, *arguments: Any) -> bytes:
        return await self.world.client.patch(*arguments)

    @property
    def data(self) -> Document:
        record = self.world.client.read(resources.CONFIG_MAPS, reboots.NAME, reboots.NAMESPACE)
        return record.get("data", {}) if record else {}

    @property
    def state(self) -> State:
        return reboots.state_of(self.data)

    @property
    def findings(self) -> dict[str, str]:
        return {finding.reason: finding.cause for finding in self.problems.current()}

    @property
    def marked(self) -> list[str]:
        """The nodes that are cordoned, or have anything else of a reboot."""
        return sorted(
            node["metadata"]["name"]
            for node in self.world.client.all(resources.NODES)
            if node["spec"].get("unschedulable")
            or reboots.CHANGES in node["metadata"].get("annotations", {})
            or any("load-balancers" in label for label in node["metadata"]["labels"])
        )


@contextlib.asynccontextmanager
async def site(nodes: int = 3, masters: tuple[str, ...] = ("n1", "n2", "n3")) -> AsyncIterator[Site]:
    """A cluster in which all other controllers run."""
    async with serving(nodes) as world, world.reign("m1"), asyncio.TaskGroup() as tasks:
        yield Site(world, nodes, masters, tasks)
