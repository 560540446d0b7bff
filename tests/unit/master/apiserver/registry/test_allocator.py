"""Which values are chosen, and what objects claim."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.defaults.network import carry_over
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from master.apiserver.registry.allocator import (
    CLUSTER_IP,
    NODE_PORT,
    POD_CIDR,
    AllocatedValues,
    Allocator,
    RangeFullError,
    allocate,
    check_ranges,
    claims_of,
)
from master.storage.keys import Claim


def allocator(**settings: Any) -> Allocator:
    return Allocator(LiveSettings(Cluster(**settings)), Random(1))


def service(**spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": "s"}, "spec": spec}


def test_dynamic_allocation_leaves_the_static_band_free() -> None:
    chooser = allocator()
    addresses = {chooser.cluster_ip(AllocatedValues()) for _ in range(200)}
    assert not addresses & {f"10.96.0.{n}" for n in range(256)}
    assert all(30086 <= chooser.node_port(AllocatedValues()) <= 32767 for _ in range(200))


def test_a_range_is_used_up_to_its_last_value() -> None:
    chooser = allocator(service_cidr="10.0.0.0/27", node_port_first=30000, node_port_last=30009)
    taken = AllocatedValues()
    for _ in range(30):
        taken.add(Claim(CLUSTER_IP, chooser.cluster_ip(taken)))
    assert taken.values[CLUSTER_IP] == {f"10.0.0.{n}" for n in range(1, 31)}
    with pytest.raises(RangeFullError):
        chooser.cluster_ip(taken)
    for _ in range(10):
        taken.add(Claim(NODE_PORT, str(chooser.node_port(taken))))
    with pytest.raises(RangeFullError):
        chooser.node_port(taken)


def test_pod_cidrs_are_allocated_lowest_first() -> None:
    chooser, taken = allocator(pod_cidr="10.244.0.0/22"), AllocatedValues()
    for third in range(4):
        chosen = chooser.pod_cidr(taken)
        assert chosen == f"10.244.{third}.0/24"
        taken.add(Claim(POD_CIDR, chosen))
    with pytest.raises(RangeFullError, match="every /24"):
        chooser.pod_cidr(taken)
    with pytest.raises(RangeFullError, match="is smaller than"):
        allocator(pod_cidr="10.244.0.0/26").pod_cidr(AllocatedValues())


def test_claims_follow_type_and_addresses() -> None:
    assert claims_of(resources.CONFIG_MAPS, service(clusterIP="10.0.0.1")) == frozenset()
    assert claims_of(resources.SERVICES, None) == frozenset()
    assert claims_of(resources.SERVICES, service(type="ExternalName", clusterIP="10.0.0.1")) == frozenset()
    assert claims_of(resources.SERVICES, service(clusterIP="None", clusterIPs=["None"])) == frozenset()
    ports = [{"port": 1, "nodePort": 30001}, {"port": 1, "protocol": "UDP", "nodePort": 30001}, {"port": 2}]
    claims = claims_of(resources.SERVICES, service(type="NodePort", clusterIPs=["10.0.0.1"], ports=ports))
    assert claims == {Claim(CLUSTER_IP, "10.0.0.1"), Claim(NODE_PORT, "30001")}
    assert claims_of(resources.SERVICES, service(type="ClusterIP", ports=ports)) == frozenset()


def test_explicitly_requested_values_are_not_allocated_dynamically() -> None:
    document = service(type="NodePort", clusterIP="10.96.9.9", ports=[{"port": 1, "nodePort": 30001}, {"port": 2}])
    chosen = allocate(resources.SERVICES, document, allocator(), AllocatedValues())
    assert {c.kind for c in chosen} == {NODE_PORT}
    assert Claim(NODE_PORT, "30001") not in chosen
    assert claims_of(resources.SERVICES, document) - chosen == {
        Claim(CLUSTER_IP, "10.96.9.9"),
        Claim(NODE_PORT, "30001"),
    }


def test_local_load_balancer_gets_a_health_check_node_port() -> None:
    document = service(type="LoadBalancer", externalTrafficPolicy="Local", ports=[{"port": 1}])
    allocate(resources.SERVICES, document, allocator(), AllocatedValues())
    spec = document["spec"]
    assert spec["healthCheckNodePort"] != spec["ports"][0]["nodePort"]
    without = service(type="LoadBalancer", allocateLoadBalancerNodePorts=False, ports=[{"port": 1}])
    allocate(resources.SERVICES, without, allocator(), AllocatedValues())
    assert "nodePort" not in without["spec"]["ports"][0]


def test_an_update_keeps_a_node_port_by_name_unless_it_is_given_to_another() -> None:
    old = service(type="NodePort", clusterIP="10.0.0.1", ports=[{"name": "a", "port": 1, "nodePort": 30001}])
    new = service(type="NodePort", ports=[{"name": "a", "port": 2}, {"name": "b", "port": 1}])
    carry_over(new, old)
    assert [port.get("nodePort") for port in new["spec"]["ports"]] == [30001, None]
    assert new["spec"]["clusterIP"] == "10.0.0.1"
    moved = service(type="NodePort", ports=[{"name": "a", "port": 1}, {"name": "b", "port": 2, "nodePort": 30001}])
    carry_over(moved, old)
    assert "nodePort" not in moved["spec"]["ports"][0]


@pytest.mark.parametrize("port", [{"port": 2}, {"name": "", "port": 2}])
def test_an_unnamed_port_keeps_its_node_port_with_a_new_number(port: dict[str, object]) -> None:
    new = service(type="NodePort", ports=[dict(port)])
    carry_over(new, service(type="NodePort", ports=[{"port": 1, "protocol": "TCP", "nodePort": 30001}]))
    assert new["spec"]["ports"][0]["nodePort"] == 30001


def test_a_load_balancer_without_allocation_gives_up_node_ports_that_are_left_out() -> None:
    new = service(type="LoadBalancer", allocateLoadBalancerNodePorts=False, ports=[{"port": 1}])
    carry_over(new, service(type="LoadBalancer", ports=[{"port": 1, "nodePort": 30001}]))
    assert new["spec"]["ports"] == [{"port": 1}]


DUAL = {"pod_cidr_v6": "fd00:10:244::/112", "service_cidr_v6": "fd00:10:96::/112"}


def defaulted(**spec: Any) -> dict[str, Any]:
    document = service(**spec)
    resources.SERVICES.definition.default(document)
    return document


@pytest.mark.parametrize(
    ("asked", "single", "dual"),
    [
        ({}, "IPv4", "IPv4"),
        ({"ipFamilyPolicy": "PreferDualStack"}, "IPv4", "IPv4 IPv6"),
        ({"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv6"]}, "spec.ipFamilies[0]", "IPv6 IPv4"),
        ({"ipFamilyPolicy": "RequireDualStack"}, "spec.ipFamilyPolicy", "IPv4 IPv6"),
        ({"ipFamilies": ["IPv6"]}, "spec.ipFamilies[0]", "IPv6"),
        ({"clusterIP": "fd00:10:96::77"}, "spec.ipFamilies[0]", "IPv6"),
    ],
)
def test_service_gets_a_cluster_ip_per_ip_family(asked: dict[str, Any], single: str, dual: str) -> None:
    for settings, expected in (({}, single), (DUAL, dual)):
        document, chooser = defaulted(**asked), allocator(**settings)
        causes = check_ranges(resources.SERVICES, document, None, chooser)
        if "spec" in expected:
            assert [cause.field for cause in causes] == [expected]
            continue
        assert not causes
        allocate(resources.SERVICES, document, chooser, AllocatedValues())
        spec = document["spec"]
        assert " ".join(spec["ipFamilies"]) == expected
        assert ["IPv6" if ":" in address else "IPv4" for address in spec["clusterIPs"]] == spec["ipFamilies"]
        assert spec["clusterIP"] == spec["clusterIPs"][0]


def test_headless_service_without_selector_may_be_of_any_family() -> None:
    document = defaulted(clusterIP="None")
    assert not check_ranges(resources.SERVICES, document, None, allocator())
    allocate(resources.SERVICES, document, allocator(), AllocatedValues())
    assert document["spec"]["ipFamilies"] == ["IPv4", "IPv6"]
    assert document["spec"]["clusterIPs"] == ["None"]


def test_dual_stack_service_releases_and_reallocates_its_secondary_cluster_ip() -> None:
    chooser = allocator(**DUAL)
    old = defaulted(ipFamilyPolicy="RequireDualStack")
    allocate(resources.SERVICES, old, chooser, AllocatedValues())
    first, second = old["spec"]["clusterIPs"]
    new = service(**{**old["spec"], "ipFamilyPolicy": "SingleStack"})
    carry_over(new, old)
    allocate(resources.SERVICES, new, chooser, AllocatedValues())
    assert (new["spec"]["clusterIPs"], new["spec"]["ipFamilies"]) == ([first], ["IPv4"])
    again = service(**{**new["spec"], "ipFamilyPolicy": "PreferDualStack"})
    carry_over(again, new)
    allocate(resources.SERVICES, again, chooser, AllocatedValues({CLUSTER_IP: {second}}))
    assert again["spec"]["clusterIPs"][0] == first
    assert again["spec"]["clusterIPs"][1] != second


def test_node_gets_a_pod_cidr_per_ip_family() -> None:
    document: dict[str, Any] = {"metadata": {"name": "n"}, "spec": {"podCIDR": "10.244.3.0/24"}}
    allocate(resources.NODES, document, allocator(**DUAL), AllocatedValues())
    assert document["spec"]["podCIDRs"] == ["10.244.3.0/24", "fd00:10:244::300/120"]
