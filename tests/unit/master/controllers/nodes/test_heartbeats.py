"""Real agents' heartbeats, elections and the node controller together, on virtual time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from datetime import datetime
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kybern.api import errors, resources
from kybern.api.helpers import node_leases
from kybern.api.resources import Resource
from kybern.api.types import Lease
from kybern.client import coalescing, kinds
from kybern.client.heartbeats import Stream
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.clock import rfc3339_micro, run_virtual
from kybern.config.models import ControllersConfig, NodeConfig, Tls
from kybern.pb.v1 import heartbeats_pb2 as pb
from kybern.timing import leader_lease_extension
from master.controllers.main import TABLE
from master.controllers.nodes.health import NodeHealthTracker
from master.heartbeats import ELECTION, Heartbeats
from master.leader_election import CONTROLLERS, LeaderElectedComponents
from node.agent.nodestatus.lease import NodeLease
from tests.unit.master.cluster import CA, LEASES, World

NODES = ("n1", "n2", "n3")
ONLY_NODES = ControllersConfig(disabled=[name for name in TABLE if name != "node-controller"])
SMALL, LARGE = 3, 5000


class Link:
    """A client whose calls wait for `gate`."""

    def __init__(self, client: Client, gate: Callable[[], Awaitable[None]]) -> None:
        self._client, self._gate = client, gate

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._client, name)

        async def call(resource: Resource, *arguments: Any, **more: Any) -> Any:
            await self._gate()
            return await method(resource, *arguments, **more)

        return method if name == "watch" else call


class Master:
    """`old`: it knows no heartbeats. `delay`: its answers to them are late. `frozen`: it does nothing at all."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster, self.name = cluster, name
        self.heartbeats = Heartbeats(cluster.world.clock, lambda: cluster.extension)
        self.old = self.frozen = self.cut_from_store = self.starting = False
        self.beats = 0
        self.delay = 0.0
        self.task: asyncio.Task[None] | None = None

    async def _thawed(self) -> None:
        while self.frozen:  # noqa: ASYNC110 - tests set a plain attribute
            await asyncio.sleep(0.1)

    async def _store(self) -> None:
        await self._thawed()
        if self.cut_from_store:
            raise errors.unavailable("the store is not responding")

    def election_changed(self, _: Lease | None, lease: Lease | None) -> None:
        if lease is not None and lease.key == ELECTION and not self.cut_from_store:
            self.heartbeats.election_changed(lease.spec.holder_identity, lease.spec.lease_duration_seconds)

    def start(self) -> None:
        world = self._cluster.world
        client = cast("Client", Link(world.client, self._store))
        components = LeaderElectedComponents(
            [CONTROLLERS], self.name, scheduler=client, controllers=client, cluster=world.cluster, clock=world.clock,
            ca_pem=CA, controlling=ONLY_NODES, heartbeats=None if self.old else self.heartbeats,
        )  # fmt: skip
        self.task = self._cluster.start(components.run())

    async def beat(self, node: str) -> pb.HeartbeatResponse:
        await self._thawed()
        self.beats += 1
        if self.starting:
            raise errors.not_synced("the watch cache is being filled")
        if self.old:
            raise errors.internal("method not found")
        if (node, self.name) in self._cluster.cut:
            await asyncio.sleep(2.5)
            raise errors.unavailable("ping timeout")
        await asyncio.sleep(self.delay)
        answer = await self.heartbeats.answer(node, self._cluster.size, self._store)
        return pb.HeartbeatResponse(
            accepted=answer.accepted,
            lease_interval_seconds=answer.lease_interval,
            leader=answer.leader,
            keepalive_seconds=30 if self._cluster.size == LARGE else 0,
        )


class FakeStream:
    def __init__(self, master: Master, node: str) -> None:
        self._master, self._node = master, node

    async def beat(self, patience: float) -> pb.HeartbeatResponse:
        return await self._master.beat(self._node)

    def close(self) -> None:
        pass


class NodeClient(Link):
    def __init__(self, cluster: Cluster, node: str) -> None:
        super().__init__(cluster.world.client, partial(asyncio.sleep, 0))
        self._cluster, self._node = cluster, node

    async def heartbeat_streams(self) -> Mapping[str, Callable[[], Stream]]:
        for _ in range(50):
            if masters := [m for m in self._cluster.masters if (self._node, m.name) not in self._cluster.cut]:
                return {master.name: partial(FakeStream, master, self._node) for master in masters}
            await asyncio.sleep(0.1)
        raise errors.unavailable("no API server can be reached")


class Cluster:
    """Two masters, of which the first leads, and three agents. The masters believe that there are `size` nodes."""

    def __init__(self, size: int) -> None:
        self.world, self.size = World(), size
        self.extension = 0
        self.masters = self.m1, self.m2 = Master(self, "m1"), Master(self, "m2")
        # Nodes and masters that cannot reach each other.
        self.cut: set[tuple[str, str]] = set()
        self.leases: dict[str, NodeLease] = {}
        self.agents: dict[str, asyncio.Task[None]] = {}
        self._tasks: list[asyncio.Task[None]] = []

    def start(self, work: Any) -> asyncio.Task[None]:
        self._tasks.append(asyncio.create_task(work))
        return self._tasks[-1]

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        elections = Informer(self.world.client, kinds.LEASES)
        self.start(elections.run())
        for master in self.masters:
            elections.on_change(master.election_changed)
            master.start()
            await asyncio.sleep(0.3)
        for name in NODES:
            self.world.add_node(name)
            config = NodeConfig(name, "127.0.0.1", "", [], Tls(Path(), Path(), Path()), Path())
            client = cast("Client", NodeClient(self, name))
            self.leases[name] = NodeLease(config, client, self.world.clock, lambda: "", lambda: True)
            self.agents[name] = self.start(self.leases[name].run())
            await asyncio.sleep(0.7)
        await asyncio.sleep(20)
        try:
            yield
        finally:
            self.m1.frozen = False
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    def lost(self) -> set[str]:
        """The nodes that were ever declared lost."""
        return {call.key.name for call in self.world.client.calls if call.resource == resources.NODES}

    async def renewals(self, seconds: float, node: str = "n1") -> int:
        """How often a node writes its Lease in the coming seconds."""
        before = len(self.world.client.calls)
        await asyncio.sleep(seconds)
        return sum(c.resource == resources.LEASES and c.key.name == node for c in self.world.client.calls[before:])

    def lease(self, node: str) -> dict[str, Any]:
        return self.world.client.read(resources.LEASES, node, LEASES) or {}


def scenario(size: int, steps: Callable[[Cluster], Awaitable[None]], *, old: bool = False) -> None:
    async def main() -> None:
        cluster = Cluster(size)
        cluster.m1.old = old
        async with cluster.running():
            await steps(cluster)

    run_virtual(main())


@pytest.mark.parametrize(("size", "most"), [(SMALL, 24), (LARGE, 3)])
def test_accepted_heartbeats_replace_most_renewals_and_the_lease_stays_current(size: int, most: int) -> None:
    async def steps(cluster: Cluster) -> None:
        renewals = 0
        for _ in range(240):
            renewals += await cluster.renewals(1)
            spec = cluster.lease("n1")["spec"]
            age = cluster.world.clock.now() - datetime.fromisoformat(spec["renewTime"])
            assert age.total_seconds() < spec["leaseDurationSeconds"]
        assert 1 <= renewals <= most
        assert not cluster.lost()

    scenario(size, steps)


@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("offset", [0, 0.7, 1.9, 5.3])
def test_a_silent_node_is_lost_after_the_grace_period_despite_its_long_lease(size: int, offset: float) -> None:
    async def steps(cluster: Cluster) -> None:
        await asyncio.sleep(offset)
        assert cluster.lease("n1")["spec"]["leaseDurationSeconds"] >= 40
        cluster.agents["n1"].cancel()
        assert await cluster.world.until(lambda: bool(cluster.lost()), within=8.3) >= 6
        assert cluster.lost() == {"n1"}

    scenario(size, steps)


@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("fault", ["frozen", "cut_from_store"])
def test_a_change_of_leader_loses_only_the_node_that_died_with_the_old_one(size: int, fault: str) -> None:
    async def steps(cluster: Cluster) -> None:
        setattr(cluster.m1, fault, True)
        cluster.agents["n1"].cancel()
        await cluster.world.until(lambda: bool(cluster.lost()), within=15)
        assert await cluster.renewals(60, "n2") <= 6
        assert cluster.lost() == {"n1"}

    scenario(size, steps)


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_a_node_that_cannot_reach_the_leader_renews_its_lease(size: int) -> None:
    async def steps(cluster: Cluster) -> None:
        cluster.cut.add(("n1", "m1"))
        assert await cluster.renewals(60) >= 27
        assert cluster.lease("n1")["spec"]["leaseDurationSeconds"] == 8
        cluster.cut.clear()
        assert await cluster.renewals(60) <= 7
        assert not cluster.lost()

    scenario(size, steps)


@pytest.mark.parametrize("outage", [9.5, 10.4, 11.3, 12.2, 13.1, 14.0])
def test_a_node_gives_a_sign_as_soon_as_it_is_connected_again(outage: float) -> None:
    async def steps(cluster: Cluster) -> None:
        heard: list[str] = []
        cluster.cut = {("n1", "m1"), ("n1", "m2")}
        await asyncio.sleep(outage)
        with cluster.m2.heartbeats.receiving(SimpleNamespace(remaining=1.0), lambda node, _: heard.append(node)):
            cluster.cut.remove(("n1", "m2"))
            await cluster.world.until(lambda: "n1" in heard, within=0.3)

    scenario(SMALL, steps)


def test_a_master_without_the_store_does_not_take_silence_for_an_election() -> None:
    async def steps(cluster: Cluster) -> None:
        cluster.m2.cut_from_store = True
        cluster.cut.add(("n1", "m1"))
        await asyncio.sleep(60)
        assert not cluster.lost()

    scenario(LARGE, steps)


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_nodes_renew_their_leases_for_an_old_leader(size: int) -> None:
    async def steps(cluster: Cluster) -> None:
        assert await cluster.renewals(60) >= 29
        assert cluster.lease("n1")["spec"]["leaseDurationSeconds"] == 8
        assert not cluster.lost()

    scenario(size, steps, old=True)


def test_a_large_cluster_adds_no_writes_to_a_slow_leader_or_an_election() -> None:
    async def steps(cluster: Cluster) -> None:
        cluster.m1.delay = 3.0
        assert await cluster.renewals(30) <= 1
        cluster.m1.delay, cluster.m1.cut_from_store = 0.0, True
        assert await cluster.renewals(15) <= 2
        assert not cluster.lost()

    scenario(LARGE, steps)


@pytest.mark.parametrize("masters", [1, 2])
def test_a_large_cluster_adds_neither_streams_nor_writes_while_all_masters_are_overloaded(masters, monkeypatch):
    closed = []
    monkeypatch.setattr(FakeStream, "close", lambda _: closed.append(1))

    async def steps(cluster: Cluster) -> None:
        if masters == 1:
            cluster.cut = {(node, "m2") for node in NODES}
        closed.clear()
        cluster.m1.frozen = cluster.m2.frozen = True
        renewals = await cluster.renewals(20)
        assert (renewals, closed) == (0, [])
        cluster.m1.frozen = cluster.m2.frozen = False
        await asyncio.sleep(30)
        assert not cluster.lost()

    scenario(LARGE, steps)


@pytest.mark.parametrize(("size", "counts"), [(SMALL, range(300, 400)), (LARGE, range(15, 50))])
def test_a_large_cluster_asks_starting_masters_rarely(size, counts):
    async def steps(cluster: Cluster) -> None:
        cluster.m1.starting = cluster.m2.starting = True
        cluster.m2.beats = 0
        await asyncio.sleep(60)
        assert cluster.m2.beats in counts

    scenario(size, steps)


@pytest.mark.parametrize(
    ("nodes", "pods", "seconds"), [(3, 100, 0), (1000, 30_000, 0), (2000, 0, 5), (5000, 0, 20), (1500, 10**6, 20)]
)
def test_the_lease_extension_grows_with_the_cluster(nodes, pods, seconds):
    assert leader_lease_extension(nodes, pods) == seconds


@pytest.mark.parametrize(("pause", "leader"), [(15, "m1"), (40, "m2")])
def test_an_extended_lease_outlasts_a_stall_and_nodes_do_not_fall_back_meanwhile(pause, leader):
    async def steps(cluster: Cluster) -> None:
        def election() -> Any:
            return (cluster.world.client.read(resources.LEASES, ELECTION.name, ELECTION.namespace) or {})["spec"]

        cluster.extension = 20
        await asyncio.sleep(2)
        cluster.m1.frozen = True
        assert await cluster.renewals(pause) <= 1
        cluster.m1.frozen = False
        await asyncio.sleep(30)
        assert (election()["holderIdentity"], election()["leaseTransitions"]) == (leader, leader == "m2")
        assert not cluster.lost()

    scenario(LARGE, steps)


@pytest.mark.parametrize(
    ("extension", "age", "accepted"), [(20, 1, False), (20, 3, True), (20, 39, True), (20, 41, False), (0, 3, False)]
)
def test_an_extended_lease_is_overdue_as_early_as_a_plain_one(extension, age, accepted):
    async def main() -> None:
        heartbeats = Heartbeats(World().clock, lambda: extension)
        heartbeats.candidate, heartbeats.leader_lease = "me", 5.0
        heartbeats.election_changed("other", 25)
        await asyncio.sleep(age)
        assert heartbeats.accept_datagram("n1", fresh=True) is accepted

    run_virtual(main())


def tracker(nodes: int) -> NodeHealthTracker:
    """That of a leader whose term began at 1000."""
    vitals = NodeHealthTracker(8.0, 2.0)
    for sign in ("the Node", "its Lease"):
        for number in range(nodes):
            vitals.sign(f"n{number}", sign, 1000.0)
    return vitals


@pytest.mark.parametrize(("nodes", "seconds"), [(250, 8), (500, 25), (5000, 115)])
def test_a_new_leader_waits_for_the_nodes_of_a_large_cluster_to_reconnect(nodes, seconds):
    vitals = tracker(nodes)
    assert [vitals.lost("n1", 1000 + seconds + offset) for offset in (-0.1, 0.1)] == [False, True]
    assert vitals.left("n1", 1000 + seconds - 1) == pytest.approx(1)
    vitals.heard("n2", 1001.0)
    assert vitals.lost("n2", 1009.1) is (nodes == 250)
    for now in range(1002, 1002 + seconds):
        vitals.heard("n2", now)
    assert vitals.lost("n2", 1009.1 + seconds)


def test_outages_give_a_node_time_to_reconnect_only_once():
    vitals = tracker(500)
    for now in range(1001, 1031):
        vitals.heard("n1", now)
    for now in range(1040, 1100, 10):
        vitals.heard("n0", now)
        assert vitals.lost("n1", now + 9) is (now + 9 > 1040 + 25)


def test_a_stopping_agent_gets_its_extension() -> None:
    async def steps(cluster: Cluster) -> None:
        await cluster.leases["n1"].extend(restarting=False)
        cluster.agents["n1"].cancel()
        assert await cluster.world.until(lambda: bool(cluster.lost()), within=61) >= 59

    scenario(SMALL, steps)


def test_a_kubelet_that_takes_the_lease_over_gets_its_own_duration() -> None:
    async def steps(cluster: Cluster) -> None:
        cluster.agents["n1"].cancel()
        for _ in range(6):
            spec = {"leaseDurationSeconds": 40, "renewTime": rfc3339_micro(cluster.world.clock.now())}
            await cluster.world.client.patch(resources.LEASES, "n1", {"spec": spec}, LEASES)
            await asyncio.sleep(10)
        assert node_leases.GRACE_PERIOD in cluster.lease("n1")["metadata"]["annotations"]
        assert not cluster.lost()

    scenario(SMALL, steps)


@pytest.mark.parametrize(
    ("holder", "age", "fresh", "accepted"),
    [
        ("other", 1, True, False),
        ("other", 3, True, True),
        ("other", 3, False, False),
        ("other", 21, True, False),
        ("", 1, True, True),
        ("me", 1, True, True),
    ],
)
def test_a_master_that_does_not_lead_accepts_a_datagram_only_while_nobody_judges_nodes(holder, age, fresh, accepted):
    async def main() -> None:
        heartbeats = Heartbeats(World().clock)
        heartbeats.candidate = "me"
        heartbeats.election_changed(holder, 5)
        await asyncio.sleep(age)
        assert heartbeats.accept_datagram("n1", fresh=fresh) is accepted

    run_virtual(main())


def settled(late: int) -> NodeHealthTracker:
    """At 1040, 300 nodes have long reconnected. n0 has been silent since 1034, and `late` others were until now."""
    vitals = tracker(300)
    for now in range(1002, 1041, 2):
        for number in range(300):
            if now <= 1034 or number > late or (number and now == 1040):
                vitals.heard(f"n{number}", now)
    return vitals


@pytest.mark.parametrize(("late", "lost_at"), [(9, 1042), (10, 1060)])
def test_late_heartbeats_of_many_nodes_suspend_judging_a_silent_one(late, lost_at):
    vitals = settled(late)
    assert [vitals.lost("n0", lost_at + offset) for offset in (-0.1, 0.1)] == [False, True]
    # Without a timer, the controller would never look at it again.
    assert all(0 < (vitals.left("n0", now) or 0) <= lost_at - now for now in range(1041, lost_at))


def test_lasting_congestion_gives_a_node_no_more_than_kubernetes_does():
    vitals = settled(10)
    for now in range(1042, 1100, 2):
        for number in range(1 if now % 4 == 0 else 11, 300):
            vitals.heard(f"n{number}", now)
        assert vitals.lost("n0", now) is (now >= 1034 + 50)


def test_many_dead_nodes_are_no_congestion():
    vitals = settled(0)
    for now in range(1042, 1049, 2):
        for number in range(100, 300):
            vitals.heard(f"n{number}", now)
    assert all(vitals.lost(f"n{number}", 1048.1) for number in range(100))


def test_the_nodes_of_a_large_cluster_renew_their_leases_at_common_instants() -> None:
    async def steps(cluster: Cluster) -> None:
        await asyncio.sleep(210)
        times = [datetime.fromisoformat(cluster.lease(node)["spec"]["renewTime"]).timestamp() for node in NODES]
        assert [round(time, 2) % coalescing.PERIOD for time in times] == [0, 0, 0]

    scenario(LARGE, steps)


def test_a_new_leader_keeps_waiting_while_nodes_are_still_coming_back():
    vitals = tracker(3000)
    for now in range(1002, 1400, 2):
        for number in range(1, 5 * (now - 1000)):
            vitals.heard(f"n{number}", now)
        assert vitals.lost("n0", now) is (now >= 1300)
