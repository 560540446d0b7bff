"""Which addresses Services of type LoadBalancer get."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.records.nodes.machines import MASTERS_ANNOTATION
from kybern.api.types.ingresses import PORT_LABELS, SERVING
from kybern.clock import run_virtual
from kybern.config.models import Cluster
from kybern.config.validation import balancer_ranges, balancer_ranges_v6
from master.apiserver.bootstrap.controller import api_slices
from master.apiserver.bootstrap.master_leases import Address
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.network.load_balancers import addresses, events, service


def test_load_balancer_pool_ips_are_allocated_kept_and_released() -> None:
    async def main() -> None:
        world = World()
        world.cluster = Cluster(load_balancer_addresses=["192.168.7.255-192.168.8.1", "192.168.9.9/32"])

        async def create(name: str, **spec: Any) -> None:
            await world.client.create(resources.SERVICES, service(name, **spec), NAMESPACE)
            await asyncio.sleep(1)

        async with world.running():
            await create("asks", loadBalancerIP="192.168.9.9")
            await create("a")
            await create("theirs", loadBalancerClass="example.com/lb")
            assert addresses(world, "asks") == ["192.168.9.9"]
            assert addresses(world, "a") == ["192.168.8.1"]
            assert addresses(world, "theirs") == []
            await create("waits")
            assert addresses(world, "waits") == []
            assert "is taken" in events(world)
            await world.client.delete(resources.SERVICES, "a", NAMESPACE)
            await world.until(lambda: addresses(world, "waits") == ["192.168.8.1"])
            patch = {"spec": {"type": "ClusterIP"}}
            await world.client.patch(resources.SERVICES, "waits", patch, NAMESPACE)
            await world.until(lambda: addresses(world, "waits") == [])

    run_virtual(main())


def test_load_balancer_pool_leaves_out_the_addresses_of_machines() -> None:
    async def main() -> None:
        world = World()
        world.cluster = Cluster(load_balancer_addresses=["192.168.7.1-192.168.7.9"])
        api = api_slices([Address("192.168.7.1", 6443)], ["192.168.7.2"])[0]
        await world.client.create(resources.ENDPOINT_SLICES, api, "default")
        async with world.running():
            await world.client.create(resources.SERVICES, service("asks", loadBalancerIP="192.168.7.2"), NAMESPACE)
            await world.client.create(resources.SERVICES, service("web"), NAMESPACE)
            await asyncio.sleep(1)
            assert (addresses(world, "asks"), addresses(world, "web")) == ([], ["192.168.7.3"])
            assert "192.168.7.2 is the address of a master" in events(world)
            where = {"status": {"addresses": [{"type": "InternalIP", "address": "192.168.7.3"}]}}
            await world.client.patch(resources.NODES, "n1", where, subresource="status")
            await world.until(lambda: addresses(world, "web") == ["192.168.7.4"])
            annotations = {MASTERS_ANNOTATION: "192.168.7.2,192.168.7.4"}
            patch = {"metadata": {"annotations": annotations}}
            await world.client.patch(resources.ENDPOINT_SLICES, "kubernetes", patch, "default")
            await world.until(lambda: addresses(world, "web") == ["192.168.7.5"])

    run_virtual(main())


def test_load_balancer_on_node_ips_follows_nodes_and_allocates_ports() -> None:
    async def main() -> None:
        world = World()
        async with world.running():
            for number, name in enumerate(("n1", "n2"), start=1):
                where = {"status": {"addresses": [{"type": "InternalIP", "address": f"192.168.7.{number}"}]}}
                await world.client.patch(resources.NODES, name, where, subresource="status")
            for name, port in (("web", 80), ("second", 80), ("shell", 22)):
                await world.client.create(resources.SERVICES, service(name, port), NAMESPACE)
                await asyncio.sleep(1)
            await world.until(lambda: addresses(world, "web") == ["192.168.7.1", "192.168.7.2"])
            assert addresses(world, "second") == addresses(world, "shell") == []
            assert "port 80 of the nodes is Service" in events(world)
            assert "port 22 is the nodes' own" in events(world)
            out = {"metadata": {"labels": {"node.kubernetes.io/exclude-from-external-load-balancers": ""}}}
            await world.client.patch(resources.NODES, "n2", out)
            await world.until(lambda: addresses(world, "web") == ["192.168.7.1"])

    run_virtual(main())


def test_a_port_that_is_taken_leaves_the_others_served() -> None:
    async def main() -> None:
        world = World()

        def told(name: str) -> tuple[dict[int, str | None], str]:
            """The errors of the ports at the Service's first address, and its conditions."""
            status = (world.client.read(resources.SERVICES, name, NAMESPACE) or {}).get("status", {})
            ingress = (status.get("loadBalancer") or {}).get("ingress") or [{}]
            errors = {p["port"]: p.get("error") for p in ingress[0].get("ports") or ()}
            return errors, " ".join(f"{c['type']}: {c['message']}" for c in status.get("conditions") or ())

        async with world.running(nodes=1):
            status = {"addresses": [{"type": "InternalIP", "address": "192.168.7.1"}]}
            await world.client.patch(resources.NODES, "n1", {"status": status}, subresource="status")
            await world.client.create(resources.SERVICES, service("web"), NAMESPACE)
            await world.until(lambda: addresses(world, "web") == ["192.168.7.1"])
            ports = [{"name": str(port), "port": port} for port in (22, 80, 443)]
            await world.client.create(resources.SERVICES, service("git", ports=ports), NAMESPACE)
            await world.until(lambda: addresses(world, "git") == ["192.168.7.1"])
            taken = "kybern.io/PortTaken"
            errors, condition = told("git")
            assert errors == {22: taken, 80: taken, 443: None}
            assert "LoadBalancerPortsError: port 22 is the nodes' own; port 80 of the nodes is Service" in condition
            assert world.events("PortNotServed") == [condition.partition(": ")[2]]
            await world.client.delete(resources.SERVICES, "web", NAMESPACE)
            await world.until(lambda: told("git")[0] == {22: taken, 80: None, 443: None})
            free = {"spec": {"ports": ports[1:]}}
            await world.client.patch(resources.SERVICES, "git", free, NAMESPACE)
            await world.until(lambda: told("git") == ({}, ""))
            assert addresses(world, "git") == ["192.168.7.1"]

    run_virtual(main())


def test_ingresses_of_our_class_are_reached_at_the_nodes_that_serve_them() -> None:
    async def main() -> None:
        world = World()
        world.add_node("edge", labels={"kybern.io/ingress": "true"})
        where = {"status": {"addresses": [{"type": "InternalIP", "address": "192.168.7.9"}]}}
        await world.client.patch(resources.NODES, "edge", where, subresource="status")

        def status(name: str) -> str:
            stored_ingress = world.client.read(resources.INGRESSES, name, NAMESPACE)
            return str((stored_ingress or {}).get("status"))

        async with world.running():
            await world.until(lambda: world.client.read(resources.INGRESS_CLASSES, "kybern") is not None)
            for name, chosen in (("ours", {}), ("theirs", {"ingressClassName": "nginx"})):
                await world.client.create(resources.INGRESSES, {"metadata": {"name": name}, "spec": chosen}, NAMESPACE)
            await world.until(lambda: "192.168.7.9" in status("ours"))
            assert "192.168.7.9" not in status("theirs")

    run_virtual(main())


@pytest.mark.parametrize(
    ("texts", "problem"),
    [
        (["nodes", "192.168.1.0/28"], "stands alone"),
        (["192.168.1.9-192.168.1.3"], "ends before it begins"),
        (["10.244.3.0/28"], "range of the pods"),
        (["here"], "load_balancer_addresses"),
    ],
)
def test_an_invalid_pool_is_refused(texts: list[str], problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        balancer_ranges(Cluster(load_balancer_addresses=texts))


def test_the_ports_of_ingress_proxies_are_not_given_to_services() -> None:
    async def main() -> None:
        world = World()

        async def label(node: str, labels: dict[str, str]) -> None:
            await world.client.patch(resources.NODES, node, {"metadata": {"labels": labels}})
            await asyncio.sleep(2)

        async with world.running():
            for number in (1, 2):
                where = {"status": {"addresses": [{"type": "InternalIP", "address": f"192.168.7.{number}"}]}}
                await world.client.patch(resources.NODES, f"n{number}", where, subresource="status")
            await world.client.create(resources.SERVICES, service("web"), NAMESPACE)
            await label("n1", {SERVING: "true"})
            assert addresses(world, "web") == ["192.168.7.2"]
            await label("n2", {SERVING: "true"})
            assert addresses(world, "web") == []
            assert "port 80 of the nodes serves Ingresses" in events(world)
            await label("n1", {PORT_LABELS["HTTP"]: "8080"})
            assert addresses(world, "web") == ["192.168.7.1"]

    run_virtual(main())


def dual_stack(*pool: str) -> Cluster:
    return Cluster(load_balancer_addresses=list(pool), pod_cidr_v6="fd00:1::/112", service_cidr_v6="fd00:2::/112")


def test_a_service_gets_an_address_for_each_of_its_families() -> None:
    async def main() -> None:
        world = World()
        world.cluster = dual_stack("192.168.7.1-192.168.7.9", "2001:db8::a-2001:db8::b")
        cases: list[tuple[str, dict[str, Any], list[str]]] = [
            ("four", {}, ["192.168.7.1"]),
            ("six", {"ipFamilies": ["IPv6"], "loadBalancerIP": "2001:db8::b"}, ["2001:db8::b"]),
            ("same", {"ipFamilies": ["IPv6"], "loadBalancerIP": "2001:DB8:0::B"}, []),
            ("both", {"ipFamilies": ["IPv6", "IPv4"]}, ["2001:db8::a", "192.168.7.2"]),
            ("late", {"ipFamilies": ["IPv4", "IPv6"]}, ["192.168.7.3"]),
        ]
        async with world.running():
            for name, spec, expected in cases:
                await world.client.create(resources.SERVICES, service(name, **spec), NAMESPACE)
                await asyncio.sleep(1)
                assert addresses(world, name) == expected
            await world.client.delete(resources.SERVICES, "both", NAMESPACE)
            await world.until(lambda: addresses(world, "late") == ["192.168.7.3", "2001:db8::a"])

    run_virtual(main())


@pytest.mark.parametrize(
    ("cluster", "problem"),
    [
        (Cluster(load_balancer_addresses=["2001:db8::/124"]), "needs cluster.pod_cidr_v6"),
        (dual_stack("fd00:2::/124"), "overlaps"),
        (dual_stack("2001:db8::9-2001:db8::1"), "not an IPv6 range"),
        (dual_stack("192.168.7.1-2001:db8::1"), "not an IPv6 range"),
    ],
)
def test_an_invalid_ipv6_pool_is_refused(cluster: Cluster, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        balancer_ranges_v6(cluster)
