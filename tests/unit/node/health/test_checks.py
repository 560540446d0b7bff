"""The checks of certificates, masters, volumes, peers and name servers, each by itself."""

from __future__ import annotations

import asyncio
import math
import secrets
from datetime import timedelta
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from kybern import pki
from kybern.api import errors
from kybern.api.records.nodes import node_findings
from kybern.api.types import Node, Pod
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informer
from kybern.clock import LoopClock, SystemClock, run_virtual
from kybern.config.rules import thresholds
from kybern.findings import Ref
from kybern.key import Key
from kybern.struct import replace
from master.explain.kinds.nodes import published
from node.connection.stream import State, clock_lead
from node.disk.space import Space, shortage_of
from node.dns import upstream, wire
from node.dns.records import Rcode, Type
from node.health import certificate, claims, devices, packets, volumes
from node.health.masters import MasterCheck
from node.health.packets import Reach
from node.health.pod_network import ISOLATED, Outcome, findings_of, peers_to_try
from node.network.overlay.peers import peers_of
from node.network.settings import NetworkSettings
from node.volumes.interface import VolumeError, run_inline
from tests.integration.apiserver.certificates import Certificates


@pytest.mark.parametrize(
    ("days_left", "expected"),
    [
        (31, []),
        (29, ["CertificateExpiring Warning"]),
        (3, ["CertificateExpiring Critical"]),
        (-1, ["CertificateUnusable Critical"]),
    ],
)
async def test_the_nodes_certificate_warns_before_it_expires(
    tmp_path: Path, days_left: int, expected: list[str]
) -> None:
    tls = Certificates(tmp_path).issue("system:node:n1", "system:nodes")
    now = pki.load_certificates(tls.cert)[0].not_valid_after_utc - timedelta(days=days_left)
    found = await certificate.look(tls, cast("Any", SimpleNamespace(now=lambda: now)), run_inline)
    assert [f"{finding.reason} {finding.severity}" for finding in found] == expected


def test_a_slow_answer_is_no_clock_skew() -> None:
    assert clock_lead(100, 125, 130) == 0
    assert (clock_lead(280, 100, 281), clock_lead(100, 281, 101)) == (180, -180)


@pytest.mark.parametrize(
    ("master", "own", "error", "cause"),
    [
        ((10, 20), (8, 18), False, ""),
        ((10, 20), (12, 22), False, ""),
        ((10, 5), (10, 5), False, ""),
        ((10, 20), (8, 8), False, "its watch gets nothing"),
        ((10, 20), (90, 90), False, "a revision that the store has not reached"),
        ((10, 10), (10, 10), True, "refused"),
    ],
)
async def test_a_node_is_deaf_if_a_watch_lags_or_waits_for_the_future(
    master: tuple[int, int], own: tuple[int, int], error: bool, cause: str
) -> None:
    stream = SimpleNamespace(state=State.ON_TIME, revision=0, clock_lead=0.0, master=SimpleNamespace(address="m:1"))
    informer = Informer(FakeClient(SystemClock()), kinds.PODS)
    informer.error = errors.unavailable("refused") if error else None
    check = MasterCheck(cast("Any", SimpleNamespace(stream=stream)), lambda: [informer])
    found = []
    for stream.revision, informer.revision in zip(master, own, strict=True):
        found = await check.look()
    assert [(f.reason, cause in f.cause) for f in found] == ([("NodeNotFollowing", True)] if cause else [])
    stream.clock_lead = -180.0
    assert "3 min behind that of the master at m:1" in (await check.look())[-1].cause
    stream.state = State.ENDED
    assert not await check.look()


def test_the_warning_comes_before_the_eviction_threshold() -> None:
    eviction = thresholds.parse("eviction", {"nodefs.available": "20%"})
    assert shortage_of(Space(1, 25, 100, 0, 0), eviction) is not None
    assert shortage_of(Space(1, 25, 100, 0, 0), {}) is None
    assert shortage_of(Space(1, 0, 0, 0, 0), eviction) is None


async def test_volumes_that_fill_up_hang_or_turn_read_only() -> None:
    states: dict[str, Space | None] = {
        "full": Space(2, 1, 100, 0, 0),
        "on-the-nodes-disk": Space(1, 1, 100, 0, 0),
        "shared-1": Space(3, 10, 100, 0, 0),
        "shared-2": Space(3, 10, 100, 0, 0),
        "read-only": Space(4, 50, 100, 0, 0, read_only=True),
        "only-read": Space(5, 0, 100, 0, 0, read_only=True),
        "hung": None,
    }

    async def probe(path: Path, _: object) -> Space:
        if (space := states[path.name]) is None:
            raise VolumeError("no answer")
        return space

    mounts = [{"name": name, "mountPath": f"/{name}", "readOnly": name == "only-read"} for name in states]
    claims = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in states]
    spec = {"containers": [{"name": "c", "volumeMounts": mounts}], "volumes": claims}
    pod = msgspec.convert({"metadata": {"name": "p", "namespace": "a"}, "spec": spec}, Pod)
    context = SimpleNamespace(
        config=SimpleNamespace(name="n1", data_dir=Path("/data")), volumes=SimpleNamespace(probe=probe)
    )
    agent = SimpleNamespace(
        context=context, workers=[SimpleNamespace(pod=pod, volumes={n: Path("/mnt", n) for n in states})]
    )
    found = await volumes.VolumeCheck(cast("Any", agent), lambda: {1}).look()
    assert {(f.reason, f.object and f.object.name) for f in found} == {
        ("VolumeFilling", "full"),
        ("VolumeDiskFilling", None),
        ("VolumeFailing", "read-only"),
        ("VolumeFailing", "hung"),
    }


def settings(node: str, transport: str = "auto") -> NetworkSettings:
    ranges = IPv4Network("10.244.0.0/16"), IPv4Network("10.96.0.0/16")
    return NetworkSettings(
        node, IPv4Address("192.168.7.1"), *ranges, IPv4Address("10.96.0.10"), "c", transport=transport
    )


def node(number: int, ready: str = "True", **annotations: str) -> Node:
    addresses = [{"type": "InternalIP", "address": f"192.168.7.{number}"}]
    document = {
        "metadata": {"name": f"n{number}", "annotations": annotations},
        "spec": {"podCIDR": f"10.244.{number}.0/24"},
        "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]},
    }
    return msgspec.convert(document, Node)


def test_a_node_tries_three_peers_and_none_that_is_new_down_or_isolated() -> None:
    new = replace(node(8), spec=Node().spec)
    nodes = [*map(node, range(1, 6)), node(6, "Unknown"), node(7, **{ISOLATED: "true"}), new]
    assert [peer.name for peer in peers_to_try(nodes, settings("n4"))] == ["n5", "n1", "n2"]
    assert peers_to_try(nodes, settings("n7")) == peers_to_try(nodes, settings("n4", "cni")) == []


@pytest.mark.parametrize("size", [2, 3, 4])
def test_all_nodes_blame_the_same_one(size: int) -> None:
    nodes, blamed = [node(n) for n in range(1, size + 1)], set()
    for own in nodes:
        peers = {p: Reach.NONE if "n2" in (p.name, own.name) else Reach.ALL for p in peers_of(nodes, own.name)}
        outcome = Outcome(peers, dns=True)
        blamed |= {(f.reason, f.object) for f in findings_of(settings(own.name), [outcome], outcome, Key("a", "p"))}
    assert blamed == {("PodNetworkBroken", Ref("Node", "n2"))}


@pytest.mark.parametrize(
    ("delays", "is_late"),
    [([0.01, 0.3], False), ([1.5, 0.01, 0.01], False), ([0.01, 1.3, 1.3], True), ([2, 1], True), ([None, None], False)],
)
def test_a_peer_is_late_if_two_of_three_answers_are(monkeypatch, delays, is_late) -> None:
    (peer,), left = peers_of([node(2)], "n1"), list(delays)
    monkeypatch.setattr(packets, "_PAUSE", 0)
    monkeypatch.setattr(packets, "_answers", lambda *_: [(peer, Reach.SMALL, d) for d in [left.pop(0)] if d])
    assert (packets.late([peer], IPv4Address("10.244.1.1")), left) == ({peer} if is_late else set(), [])


def test_a_late_path_between_the_only_two_nodes_names_both() -> None:
    outcome = Outcome(dict.fromkeys(peers_of([node(2)], "n1"), Reach.LATE), dns=True)
    (finding,) = findings_of(settings("n1"), (), outcome, None)
    annotations = {node_findings.ANNOTATION: node_findings.encode([finding]) or ""}
    (finding,) = published(node(1, **annotations))
    assert (finding.object, finding.affected) == (Ref("Node", "n2"), (Ref("Node", "n1"),))
    assert "take over 0.6 s" in finding.cause


def test_silent_name_servers_count_only_where_they_are_needed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (resolv_conf := tmp_path / "resolv.conf").write_text("nameserver 192.168.7.53")
    known: set[bytes] = set()
    asked = []

    async def query(server: upstream.Server, packet: bytes) -> bytes:
        asked.append(packet)
        if wire.question_of(packet) not in known:
            raise TimeoutError
        return packet

    monkeypatch.setattr(upstream, "_query_udp", query)

    async def main() -> None:
        clock = LoopClock()
        forwarder = upstream.Forwarder(upstream.Upstreams([], IPv4Address("10.96.0.10"), clock, resolv_conf), clock)
        assert (await forwarder.problem(()), asked) == ("", [])
        for name, problem in ((("redis",), ""), (("example", "org"), "no answer comes from 192.168.7.53:53")):
            for _ in range(2):
                await asyncio.sleep(15)
                await forwarder.ask(wire.question(name, Type.A, 1), tcp=False)
            assert await forwarder.problem(()) == problem
        # Only that domain is broken.
        known.add(wire.question_of(wire.question((), Type.NS, 0)))
        assert await forwarder.problem(()) == ""
        known.clear()
        await asyncio.sleep(3600)
        assert await forwarder.problem(())

    run_virtual(main())


async def test_devices_that_cannot_be_offered_are_named() -> None:
    assert not await devices.look("n1", lambda: {"a.org/gpu": (2, 2)})
    (finding,) = await devices.look("n1", lambda: {"a.org/gpu": (4, 3), "a.org/tpu": (1, 1)})
    assert "cannot offer 1 of 4 a.org/gpu:" in finding.cause


async def test_a_directory_that_outgrows_its_claim_is_a_warning_until_the_claim_grows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    claim, sizes, reads = Ref("PersistentVolumeClaim", "data", "a"), ["1Mi"], []
    monkeypatch.setattr(claims, "claims_in_use", lambda agent: {claim: (tmp_path, True)})
    monkeypatch.setattr(claims, "_DUTY_CYCLE", math.inf)

    async def read(*key: str) -> dict[str, Any]:
        reads.append(key)
        return {"status": {"capacity": {"storage": sizes[-1]}}}

    volumes = SimpleNamespace(probe=lambda path, work: run_inline(work))
    context = SimpleNamespace(
        clock=SystemClock(), volumes=volumes, blocking=run_inline, read=read, config=SimpleNamespace(name="n1")
    )
    check = claims.ClaimSizeCheck(cast("Any", SimpleNamespace(context=context)))
    await run_inline(lambda: (tmp_path / "small").write_bytes(b"x"))
    assert (await check.look(), await check.look(), len(reads)) == ([], [], 1)
    await run_inline(lambda: (tmp_path / "large").write_bytes(secrets.token_bytes(1 << 20)))
    assert [(finding.reason, finding.object) for finding in await check.look()] == [("ClaimFilling", claim)]
    sizes.append("2Mi")
    assert not await check.look()


async def test_the_count_of_a_claim_with_many_files_goes_on_and_a_part_ends_no_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    claim = Ref("PersistentVolumeClaim", "data", "a")
    monkeypatch.setattr(claims, "claims_in_use", lambda agent: {claim: (tmp_path, True)})
    monkeypatch.setattr(claims, "_DUTY_CYCLE", math.inf)
    monkeypatch.setattr(claims, "MAX_SECONDS", -1, raising=False)
    monkeypatch.setattr("node.volumes.fs.tree.usage_steps", lambda root: ((1, 1) for _ in range(150_500)))

    async def read(*_key: str) -> dict[str, Any]:
        return {"status": {"capacity": {"storage": "150k"}}}

    volumes = SimpleNamespace(probe=lambda path, work: run_inline(work))
    context = SimpleNamespace(
        clock=SystemClock(), volumes=volumes, blocking=run_inline, read=read, config=SimpleNamespace(name="n1")
    )
    check = claims.ClaimSizeCheck(cast("Any", SimpleNamespace(context=context)))
    looks = [await check.look() for _ in range(150)]
    assert not check.sizes
    assert "holds at least 100 %" in looks[-1][0].cause
    assert "holds 100 %" in (await check.look())[0].cause
    assert await check.look()
    assert check.sizes == {claim: (tmp_path, 150_500)}


async def test_a_claim_whose_folder_is_removed_under_its_pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    claim = Ref("PersistentVolumeClaim", "data", "a")
    monkeypatch.setattr(volumes, "claims_in_use", lambda agent: {claim: (tmp_path / "gone", True)})
    probing = SimpleNamespace(probe=lambda path, work: run_inline(work))
    agent: Any = SimpleNamespace(context=SimpleNamespace(volumes=probing, config=SimpleNamespace(name="n1")))
    assert [finding.key for finding in await volumes.VolumeCheck(agent, set).look()] == [("VolumeFailing", claim)]


def test_a_name_server_that_fails_all_that_pods_ask(monkeypatch: pytest.MonkeyPatch) -> None:
    works: set[bytes] = set()

    async def answer(_server: object, packet: bytes) -> bytes:
        rcode = Rcode.NXDOMAIN if wire.question_of(packet) in works else Rcode.SERVFAIL
        return wire.refuse(wire.parse_query(packet), rcode)

    async def main() -> None:
        clock, zone = LoopClock(), ("corp",)
        servers = upstream.Upstreams(["192.168.7.53"], IPv4Address("10.96.0.10"), clock, Path("none"))
        forwarder = upstream.Forwarder(servers, clock)
        # Some refuse questions about a zone itself.
        assert await forwarder.problem(zone) == ""
        for number in range(3):
            await asyncio.sleep(15)
            await forwarder.ask(wire.question((f"host{number}", *zone), Type.A, 1), tcp=False)
        assert await forwarder.problem(zone) == "only errors come from 192.168.7.53:53"
        works.add(wire.question_of(wire.question(zone, Type.NS, 0)))
        assert await forwarder.problem(zone) == ""

    monkeypatch.setattr(upstream, "_query_udp", answer)
    run_virtual(main())
