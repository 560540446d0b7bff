"""What Services and host ports may not take or lead to, who gets a contested port, and the limits."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.types.ingresses import SERVING
from kybern.client import kinds
from kybern.clock import run_virtual
from kybern.key import Key
from node.network.local_pods import PlacedPod
from node.network.rule_sync import QUARANTINE_TIMEOUT
from node.proxy import planner
from node.proxy.host_ports import owner_of
from node.proxy.model import MAX_SERVICE_ENTRIES, entries_of, resolve
from node.proxy.planner import Plan, Planner, ServiceInput
from node.proxy.reserved import reserved_of
from tests.unit.node.proxy.objects import SETTINGS, as_service, as_slice, endpoint, service_document, slice_document
from tests.unit.node.proxy.world import WEB, World

OWN, SECOND_NIC, OTHER_NODE, MASTER = "192.168.7.11", "172.20.0.5", "192.168.7.12", "192.168.7.1"
NODE = {
    "metadata": {"name": "n2", "labels": {SERVING: "true"}},
    "status": {"addresses": [{"type": "InternalIP", "address": OTHER_NODE}]},
}
RESERVED = reserved_of(
    replace(
        SETTINGS,
        balancers=[IPv4Network("192.168.7.240/28")],
        reserved_ports=frozenset({("tcp", 22), ("udp", 4789)}),
        local_ports=frozenset({10250}),
        node_ports=range(30000, 32768),
    ),
    [kinds.NODES.read(json.dumps(NODE).encode())],
    [as_slice(slice_document([endpoint(MASTER)], ports=[{"port": 7443}]))],
    [IPv4Address(OWN), IPv4Address(SECOND_NIC)],
)


def given(service: dict[str, Any], *slices: dict[str, Any], created: int = 2020) -> dict[Key, Any]:
    service["metadata"]["creationTimestamp"] = f"{created}-01-01T00:00:00Z"
    return {as_service(service).key: ServiceInput(as_service(service), [as_slice(s) for s in slices])}


def with_host_port(**port: Any) -> dict[Key, Any]:
    container = {"name": "c", "ports": [{"containerPort": 80, **port}]}
    document = {"metadata": {"namespace": "shop", "name": "p"}, "spec": {"containers": [container]}}
    pod = kinds.PODS.read(json.dumps(document).encode())
    return {owner_of(pod.key): PlacedPod(pod, IPv4Address("10.244.1.9"))}


def plan_of(inputs: dict[Key, Any]) -> Plan:
    (plan,) = Planner("n1", None).update(inputs, RESERVED).values()
    return plan


@pytest.mark.parametrize(
    ("address", "port", "protocol", "served"),
    [
        ("203.0.113.1", 22, "TCP", True),
        (OWN, 80, "TCP", True),
        ("127.0.0.1", 80, "TCP", False),
        ("169.254.169.254", 80, "TCP", False),
        ("10.96.0.10", 53, "UDP", False),
        ("10.244.2.7", 80, "TCP", False),
        (MASTER, 80, "TCP", False),
        (OTHER_NODE, 443, "TCP", False),
        (OTHER_NODE, 4789, "UDP", False),
        (OTHER_NODE, 7443, "TCP", False),
        (OWN, 10250, "TCP", False),
        (SECOND_NIC, 22, "TCP", False),
    ],
)
def test_reserved_addresses_are_left_out_of_external_ips_and_status(address, port, protocol, served):
    ports = [{"port": port, "protocol": protocol}]
    for fields in ({"externalIPs": [address]}, {"type": "LoadBalancer", "ingress": [{"ip": address}]}):
        plan = plan_of(given(service_document(ports=ports, **fields)))
        (route,) = plan.routes
        assert route.cluster_ips
        assert route.has_external is served
        assert (f"{address}:{port} is not served" in plan.problem) is not served


@pytest.mark.parametrize(
    ("port", "served"),
    [
        ({"hostPort": 80}, True),
        ({"hostPort": 80, "hostIP": SECOND_NIC}, True),
        ({"hostPort": 22}, False),
        ({"hostPort": 10250}, False),
        ({"hostPort": 4789, "protocol": "UDP"}, False),
        ({"hostPort": 22, "hostIP": OWN}, False),
        ({"hostPort": 443, "hostIP": "10.96.0.1"}, False),
        ({"hostPort": 443, "hostIP": "203.0.113.1"}, False),
        ({"hostPort": 70000}, False),
    ],
)
def test_host_ports_take_only_free_ports_of_this_node(port, served):
    plan = plan_of(with_host_port(**port))
    assert any(route.has_external for route in plan.routes) is served
    assert bool(plan.problem) is not served


@pytest.mark.parametrize("address", ["127.0.0.1", "169.254.169.254", "10.96.0.10", MASTER, "010.0.0.1", "fd00::1"])
def test_endpoints_that_are_off_limits_are_left_out(address):
    endpoints = slice_document([endpoint(address), endpoint("10.244.1.5")], ports=[{"name": "http", "port": 22}])
    plan = plan_of(given(service_document(), endpoints))
    assert [str(target) for target in plan.routes[0].endpoints] == ["10.244.1.5:22"]
    assert address in plan.problem


def test_external_ips_cannot_take_the_upstream_name_server():
    reserved = replace(RESERVED, name_servers=frozenset({(IPv4Address("203.0.113.53"), 53)}))
    service = service_document(externalIPs=["203.0.113.53"], ports=[{"port": 53, "protocol": "UDP"}])
    (plan,) = Planner("n1", None).update(given(service), reserved).values()
    assert not plan.routes[0].has_external


def test_the_api_service_leads_to_the_masters():
    endpoints = slice_document([endpoint(MASTER)], service="kubernetes", ports=[{"name": "http", "port": 7443}])
    plan = plan_of(given(service_document("kubernetes"), endpoints))
    assert (len(plan.routes[0].endpoints), plan.problem) == (1, "")


def test_a_contested_address_goes_to_the_assigned_then_the_oldest_and_back():
    routes, shared = Planner("n1", None), ["203.0.113.1"]

    def holders(inputs: dict[Key, Any]) -> dict[str, bool]:
        plans = routes.update(inputs, RESERVED)
        return {key.name: any(route.has_external for route in plan.routes) for key, plan in plans.items()}

    assert holders(given(service_document("old", externalIPs=shared), created=2001)) == {"old": True}
    assert holders(given(service_document("new", externalIPs=shared), created=2002)) == {"new": False}
    balanced = service_document("balanced", type="LoadBalancer", ingress=[{"ip": shared[0]}])
    assert holders(given(balanced, created=2003)) == {"balanced": True, "old": False}
    gone = dict.fromkeys([Key("default", "balanced"), Key("default", "old")])
    assert holders(gone) == {"balanced": False, "old": False, "new": True}
    assert holders(given(service_document("port", type="NodePort", ports=[{"port": 80, "nodePort": 30080}])))["port"]
    assert holders(with_host_port(hostPort=30080)) == {"p": False}
    thief = service_document("thief", externalIPs=[OWN], ports=[{"port": 30080}])
    assert holders(given(thief, created=2000)) == {"thief": False}


def test_stored_text_does_not_reach_rules():
    service = service_document(
        type="LoadBalancer",
        ports=[{"port": 80, "name": 'x" -j ACCEPT\n'}],
        externalIPs=["fd00::1%x"],
        loadBalancerSourceRanges=["fd00::%x/64"],
        ip="fd00:10:96::5",
    )
    (route,) = resolve(as_service(service), [], "n1", "IPv6")
    assert (route.external_ips, route.sources, route.label) == ((), (), "default/web:x__-j_ACCEPT_")


def test_the_source_ranges_annotation_closes_a_load_balancer():
    service = service_document(
        type="LoadBalancer",
        annotations={"service.beta.kubernetes.io/load-balancer-source-ranges": "10.1.0.0/16, nonsense"},
    )
    assert resolve(as_service(service), [], "n1")[0].sources == (IPv4Network("10.1.0.0/16"),)


def large(name: str, ports: int, endpoints: int) -> tuple[dict[str, Any], dict[str, Any]]:
    listed = [{"name": f"p{n}", "port": n + 1} for n in range(ports)]
    pods = [endpoint(f"10.244.{n >> 8}.{n & 255}", "far") for n in range(endpoints)]
    return service_document(name, ports=listed), slice_document(pods, service=name, ports=listed)


def test_beyond_its_limit_each_node_uses_another_part_of_the_endpoints():
    service, endpoints = large("web", 500, 1000)
    problems: list[str] = []
    first, other = (resolve(as_service(service), [as_slice(endpoints)], n, problems=problems) for n in ("n1", "n2"))
    assert (len(first), entries_of(first)) == (500, MAX_SERVICE_ENTRIES)
    assert first[0].endpoints != other[0].endpoints
    assert "only a part of its endpoints" in problems[0]


def test_a_namespace_has_a_limit_that_spares_its_small_services(monkeypatch):
    monkeypatch.setattr(planner, "MAX_NAMESPACE_ENTRIES", 1500)
    inputs = given(*large("a", 10, 100)) | given(*large("b", 10, 100)) | given(*large("small", 1, 3))
    plans = Planner("n1", None).update(inputs, RESERVED)
    assert {key.name: entries_of(plan.routes) for key, plan in plans.items()} == {"a": 1000, "b": 490, "small": 3}


def test_a_service_that_the_packet_filter_refuses_is_left_out_and_tried_again(caplog):
    async def main() -> None:
        world = World()
        for number in range(9):
            world.put(service_document(f"s{number}", f"10.96.1.{number}"))
        world.put(service_document())
        world.backend.refuses = {WEB}
        async with world.running():
            await world.proxier.ready.wait()
            assert len(world.backend.active) == 9
            assert "default/web: it is not served: the packet filter refuses its rules" in caplog.text
            await world.client.delete(resources.SERVICES, "s0", "default")
            world.backend.refuses = set()
            await asyncio.sleep(2 * QUARANTINE_TIMEOUT)
            assert WEB in world.backend.active

    run_virtual(main())


def test_a_repair_compares_at_once_and_lasting_failure_is_reported():
    async def main() -> None:
        world = World()
        async with world.running():
            await world.proxier.ready.wait()
            world.proxier.loop.repair()
            await asyncio.sleep(0.5)
            assert world.backend.resyncs == 2
            world.backend.fail = 8
            world.proxier.loop.repair()
            await asyncio.sleep(2)
            assert "told to fail" in world.proxier.loop.problem
            await asyncio.sleep(60)
            assert not world.proxier.loop.problem

    run_virtual(main())


@pytest.mark.parametrize(
    ("entry", "has_cloud", "admitted"),
    [
        ({"ip": OWN}, True, []),
        ({"ip": "192.168.7.241"}, True, []),
        ({"ip": "203.0.113.9"}, False, []),
        ({"ip": "203.0.113.9"}, True, ["10.1.2.3", "203.0.113.9"]),
        ({"ip": "203.0.113.9", "ipMode": "Proxy"}, False, ["10.1.2.3", "203.0.113.9"]),
        ({"hostname": "balancer.example"}, False, ["10.1.2.3"]),
    ],
)
def test_only_a_balancer_outside_of_the_cluster_passes_the_source_ranges_of_a_node_port(
    entry: dict[str, str], has_cloud: bool, admitted: list[str]
) -> None:
    ports = [{"port": 80, "nodePort": 30080}]
    service = service_document(
        type="LoadBalancer", ports=ports, ingress=[entry], loadBalancerSourceRanges=["192.0.2.0/24"]
    )
    (plan,) = Planner("n1", None).update(given(service), replace(RESERVED, has_cloud=has_cloud)).values()
    clients = ("10.1.2.3", "203.0.113.9", "203.0.113.10")
    assert [c for c in clients if any(IPv4Address(c) in network for network in plan.routes[0].balancers)] == admitted


def test_source_ranges_beyond_the_limit_close_the_node_port() -> None:
    ranges = [f"10.0.{number}.0/24" for number in range(200)]
    service = service_document(
        type="LoadBalancer", ports=[{"port": 80, "nodePort": 30080}], loadBalancerSourceRanges=ranges
    )
    (route,) = resolve(as_service(service), [], "n1", limit=100)
    assert route.sources == ()
