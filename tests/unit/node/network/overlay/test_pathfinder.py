"""Path finders on a simulated network, in virtual time."""

from __future__ import annotations

import asyncio
import pathlib
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

import pytest

from kybern.clock import run_virtual
from node.network.overlay import probes, vxlan, wireguard
from node.network.overlay.pathfinder import PathFinder
from node.network.overlay.paths import ROUTE, Kind
from node.network.overlay.peers import Peer
from node.network.overlay.probes import Hop
from node.network.overlay.transport import Installed, Plan, Survey, remotes_of
from node.network.overlay.wireguard_keys import load_or_generate
from tests.unit.node.proxy.objects import SETTINGS

_KINDS = {"": Kind.ROUTE, vxlan.VXLAN: Kind.VXLAN, wireguard.WIREGUARD: Kind.WIREGUARD}


class Host:
    """The kernel and the sockets of one node."""

    def __init__(self, network: Network, number: int, peer: Peer, key: pathlib.Path) -> None:
        self.network, self.number, self.peer = network, number, peer
        self.plans: dict[str, Plan] = {}
        # The public keys of WireGuard's peers.
        self._remotes: set[object] = set()
        # What an earlier agent has left in the kernel.
        self.left: dict[IPv4Network, Installed] = {}
        self.history: list[tuple[str, str]] = []
        self.on_payload: Callable[[bytes], None] | None = None
        self._settings = replace(SETTINGS, node=peer.name, wireguard_key=key, transport=network.transport)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self.finder = PathFinder(self._settings, self, lambda pods: self)
        self._task = asyncio.create_task(self._run())

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        changed = asyncio.Event()
        self.finder.changed = changed.set
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.finder.run())
            while True:
                changed.clear()
                await self.finder.configure(self.peer.pods, [host.peer for host in self.network.hosts])
                await changed.wait()
                await asyncio.sleep(0.1)

    async def survey(self, peers: Sequence[Peer]) -> Survey:
        return Survey({peer.name: 2 for peer in peers}, 1500, self.left)

    async def configure(self, pods: IPv4Network, plans: Sequence[Plan]) -> None:
        before = {name: self.path(name) for name in self.plans}
        self.plans = {plan.peer.name: plan for plan in plans}
        self._remotes = {remote.key for remote in remotes_of(plans)}
        self.history += [
            (name, self.path(name)) for name in self.plans if before.get(name) not in (None, self.path(name))
        ]

    def path(self, name: str) -> str:
        path = self.plans[name].path
        assert path is not None
        return f"n{path.via.packed[2]}" if path.via else path.kind.name.lower()

    def is_open(self, kind: Kind, other: Host) -> bool:
        if kind is Kind.WIREGUARD:
            return other.peer.key in self._remotes
        return kind is Kind.ROUTE or any(plan.needs(kind) for plan in self.plans.values())

    def listen(self, on_payload: Callable[[bytes], None]) -> None:
        self.on_payload = on_payload

    def close(self) -> None:
        self.on_payload = None

    def send(self, hop: Hop, payload: bytes) -> None:
        other, kind = self.network.hosts[hop.to.packed[2]], _KINDS[hop.tunnel]
        self.network.sent.append((self.number, other.number, payload))
        passes = self.network.passes(self.number, other.number, kind, len(payload) + 28)
        if passes and self.is_open(kind, other) and other.is_open(kind, self):
            asyncio.get_running_loop().call_later(0.01, other.receive, payload)

    def receive(self, payload: bytes) -> None:
        if self.on_payload is not None:
            self.on_payload(payload)


class Network:
    def __init__(self, folder: pathlib.Path, size: int, nat: Sequence[int], transport: str, prefix: str) -> None:
        self.transport = transport
        self.passes: Callable[[int, int, Kind, int], bool] = lambda source, target, kind, size: True
        self.sent: list[tuple[int, int, bytes]] = []
        self.hosts = []
        for n in range(size):
            key, outside = folder / f"{n}.key", IPv4Address(f"203.0.113.{n}") if n in nat else None
            pods, address = IPv4Network(f"10.244.{n}.0/24"), IPv4Address(f"{prefix}.{n + 1}")
            peer = Peer(f"n{n}", pods, address, load_or_generate(key).public, True, True, outside)
            self.hosts.append(Host(self, n, peer, key))

    def path(self, one: int = 0, other: int = 1) -> str:
        """What both ends use."""
        [path] = {self.hosts[one].path(f"n{other}"), self.hosts[other].path(f"n{one}")}
        return path


Steps = Callable[[Network], Awaitable[None]]


def play(
    folder: pathlib.Path,
    steps: Steps,
    size: int = 2,
    nat: Sequence[int] = (),
    mode: str = "auto",
    at: str = "10.0.0",
    *,
    wg: bool = True,
) -> None:
    async def main() -> None:
        network = Network(folder, size, nat, mode, at)
        for host in network.hosts:
            host.peer = replace(host.peer, has_wireguard=wg)
            host.start()
        try:
            await steps(network)
        finally:
            for host in network.hosts:
                await host.stop()

    run_virtual(main())


@pytest.mark.parametrize("sender", [0, 1])
def test_both_ends_leave_a_path_that_fails_one_way_and_return_to_it_later(tmp_path: pathlib.Path, sender: int) -> None:
    async def steps(network: Network) -> None:
        await asyncio.sleep(10)
        network.passes = lambda source, target, kind, size: kind is not Kind.ROUTE or source != sender
        await asyncio.sleep(12)
        assert network.path() == "vxlan"
        network.passes = lambda *_: True
        await asyncio.sleep(30)
        assert network.path() == "vxlan"
        await asyncio.sleep(60)
        assert network.path() == "route"

    play(tmp_path, steps, wg=False)


def test_a_private_network_that_blocks_wireguard_gets_a_route_soon_and_no_finding(tmp_path: pathlib.Path) -> None:
    async def steps(network: Network) -> None:
        network.passes = lambda source, target, kind, size: kind is not Kind.WIREGUARD
        await asyncio.sleep(7)
        assert (network.path(), network.hosts[0].finder.exposed()) == ("route", [])
        network.passes = lambda *_: True
        await asyncio.sleep(10)
        assert network.path() == "wireguard"

    play(tmp_path, steps)


def test_wireguard_outlasts_a_hiccup_and_returns_soon_after_an_outage(tmp_path: pathlib.Path) -> None:
    async def steps(network: Network) -> None:
        for seconds, path in ((15, "wireguard"), (40, "route")):
            await asyncio.sleep(10)
            network.passes = lambda source, target, kind, size: kind is not Kind.WIREGUARD
            await asyncio.sleep(seconds)
            assert network.path() == path
            assert network.hosts[0].finder.exposed() == (["n1"] if path == "route" else [])
            network.passes = lambda *_: True
        await asyncio.sleep(20)
        assert (network.path(), network.hosts[0].finder.exposed()) == ("wireguard", [])

    play(tmp_path, steps)


@pytest.mark.parametrize("stopped", [0, 1])
@pytest.mark.parametrize("seconds", [2, 7, 30, 300])
@pytest.mark.parametrize("at", ["10.0.0", "198.51.100"])
def test_an_agent_that_restarts_changes_no_path(tmp_path: pathlib.Path, stopped: int, seconds: int, at: str) -> None:
    async def steps(network: Network) -> None:
        await asyncio.sleep(10)
        await network.hosts[stopped].stop()
        await asyncio.sleep(seconds)
        network.hosts[stopped].start()
        await asyncio.sleep(30)
        assert [host.history for host in network.hosts] == [[], []]
        assert not any(plan.trying - {plan.path.kind} for h in network.hosts for plan in h.plans.values() if plan.path)

    play(tmp_path, steps, at=at)


def test_a_machine_without_the_nodes_claim_sends_nothing(tmp_path: pathlib.Path) -> None:
    async def steps(network: Network) -> None:
        clone = network.hosts[0]
        clone.finder.set_claim(held=False, displaced=False)
        await asyncio.sleep(10)
        assert {source for source, _, _ in network.sent} == {1}
        clone.finder.set_claim(held=False, displaced=True)
        await asyncio.sleep(1)
        assert not clone.plans

    play(tmp_path, steps, mode="wireguard")


def test_a_lossy_path_does_not_flap(tmp_path: pathlib.Path) -> None:
    async def steps(network: Network) -> None:
        network.passes = lambda source, target, kind, size: kind is not Kind.ROUTE or random.random() > 0.1
        for _ in range(600):
            await asyncio.sleep(1)
            assert (network.path(), network.hosts[0].plans["n1"].mtu) == ("route", 1500)
        network.passes = lambda source, target, kind, size: kind is not Kind.ROUTE or random.random() > 0.6
        await asyncio.sleep(900)
        assert [path for _, path in network.hosts[0].history] == ["vxlan"]

    play(tmp_path, steps, wg=False)


def test_the_mtu_follows_the_path_down_and_up(tmp_path: pathlib.Path) -> None:
    async def steps(network: Network) -> None:
        for limit, mtu in ((1450, 1450), (1300, 1296), (1400, 1392), (9000, 1500)):
            network.passes = lambda source, target, kind, size: size <= limit  # noqa: B023 - used at once
            await asyncio.sleep(60)
            assert (network.path(), network.hosts[0].plans["n1"].mtu) == ("route", mtu)

    play(tmp_path, steps, wg=False)


@pytest.mark.parametrize(
    ("mode", "nat", "at"),
    [("wireguard", (), "10.0.0"), ("auto", (0,), "10.0.0"), ("vxlan", (1,), "10.0.0"), ("auto", (), "198.51.100")],
)
def test_encryption_never_falls_back_to_clear_text(
    tmp_path: pathlib.Path, mode: str, nat: tuple[int, ...], at: str
) -> None:
    async def steps(network: Network) -> None:
        network.passes = lambda source, target, kind, size: kind is not Kind.WIREGUARD
        await asyncio.sleep(300)
        assert (network.path(), network.hosts[0].finder.silent()) == ("wireguard", {"n1"})

    play(tmp_path, steps, nat=nat, mode=mode, at=at)


def test_public_addresses_keep_the_clear_text_of_an_earlier_agent_only_until_wireguard_works(
    tmp_path: pathlib.Path,
) -> None:
    async def steps(network: Network) -> None:
        for host in network.hosts:
            host.left = {other.peer.pods: Installed(ROUTE, 0) for other in network.hosts}
        network.passes = lambda source, target, kind, size: kind is not Kind.WIREGUARD
        await asyncio.sleep(40)
        assert (network.path(), network.hosts[1].finder.exposed()) == ("route", ["n0"])
        network.passes = lambda *_: True
        await asyncio.sleep(15)
        assert (network.path(), network.hosts[1].finder.exposed()) == ("wireguard", [])
        network.passes = lambda source, target, kind, size: kind is not Kind.WIREGUARD
        await asyncio.sleep(300)
        assert network.path() == "wireguard"

    play(tmp_path, steps, at="198.51.100")


@pytest.mark.parametrize("hidden", [0, 7])
def test_the_one_node_that_reaches_both_relays_within_wireguard(tmp_path: pathlib.Path, hidden: int) -> None:
    async def steps(network: Network) -> None:
        for relay in (6, 3):
            network.passes = lambda *ends: hidden not in ends[:2] or relay in ends[:2]  # noqa: B023 - used at once
            await asyncio.sleep(45)
            for other in {*range(8)} - {hidden, relay}:
                assert (network.path(hidden, other), network.path(relay, other)) == (f"n{relay}", "wireguard")
        assert network.path(1, 2) == "wireguard"

    play(tmp_path, steps, size=8, nat=[hidden])


def test_forged_and_replayed_probes_change_nothing(tmp_path: pathlib.Path) -> None:
    async def steps(network: Network) -> None:
        await asyncio.sleep(10)
        recorded = [*network.sent]
        network.passes = lambda source, target, kind, size: kind is Kind.ROUTE
        await asyncio.sleep(40)
        assert network.path() == "route"
        for _ in range(300):
            # Answers to the newest questions, without the secret.
            asked = [(source, probes.decode(payload)) for source, _, payload in network.sent[-8:]]
            for source, probe in asked:
                assert probe is not None
                answer = replace(probe, origin=probe.target, target=probe.origin, answer=True)
                network.hosts[source].receive(answer.encode(b"guess"))
            for _, target, payload in recorded:
                network.hosts[target].receive(payload)
                network.hosts[target].receive(payload[: random.randrange(60)])
            await asyncio.sleep(0.4)
            assert network.path() == "route"

    play(tmp_path, steps)


def test_idle_nodes_send_ten_packets_a_second_however_many_they_are(tmp_path: pathlib.Path) -> None:
    async def steps(network: Network) -> None:
        await asyncio.sleep(3)
        network.sent.clear()
        await asyncio.sleep(14)
        assert 0 < len(network.sent) / 14 / len(network.hosts) <= 10

    play(tmp_path, steps, size=36)
