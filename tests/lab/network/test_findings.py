"""What the checks of the pod network find when real packets get lost, with a router between the nodes."""

from __future__ import annotations

import pytest

from tests.lab.network.findings import dropping, finds
from tests.lab.network.hosts import Lab
from tests.unit.node.proxy.objects import service_document

pytestmark = pytest.mark.lab

ROUTED = True


@pytest.fixture(scope="module", autouse=True)
def cluster(network: Lab) -> None:
    for node in network.nodes:
        # These tests ask far more often than an agent.
        node.ns.sysctl("net/ipv4/icmp_ratelimit", "0")
    network.put("services", service_document("kubernetes", "10.96.0.1"))
    network.in_force()


@pytest.mark.parametrize("with_pod", [True, False])
def test_a_closed_tunnel_port_is_found_with_and_without_a_pod(network: Lab, with_pod: bool) -> None:
    finds(network, with_pod=with_pod)
    with dropping(network.nodes[1].ns, "input", "udp dport 4789"):
        finds(network, ("PodNetworkBroken", "n2"), with_pod=with_pod)
        assert network.nodes[1].findings() == [("PodNetworkBroken", "n2")]
    finds(network, with_pod=with_pod)


def test_an_mtu_black_hole_is_found(network: Lab) -> None:
    assert network.router is not None
    with dropping(network.router, "forward", "meta length > 1400"):
        finds(network, ("LargePacketsLost", "n2"))


def test_a_firewall_that_drops_forwarded_packets_is_the_nodes_own_fault(network: Lab) -> None:
    with dropping(network.nodes[0].ns, "forward", "ip saddr 10.244.0.0/16"):
        finds(network, ("PodTrafficBlocked", ""))


def test_a_firewall_in_front_of_the_cluster_dns_is_found(network: Lab) -> None:
    with dropping(network.nodes[0].ns, "input", "iifname kyb0"):
        finds(network, ("ClusterDnsUnreachable", ""))


def test_a_peer_that_only_protects_itself_is_no_finding(network: Lab) -> None:
    with dropping(network.nodes[1].ns, "input", "ip saddr 10.244.0.0/16"):
        finds(network)


def test_a_network_policy_is_no_finding(network: Lab) -> None:
    spec = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}
    network.put("networkpolicies", {"metadata": {"name": "closed", "namespace": "default"}, "spec": spec})
    network.in_force()
    with dropping(network.nodes[0].ns, "forward", "ip saddr 10.244.0.0/16"):
        finds(network)
    network.remove("networkpolicies", "closed", "default")
