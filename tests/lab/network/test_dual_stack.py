"""Pods with addresses of both families, on nodes that have none of IPv6."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from tests.lab.network.dual_stack import CLUSTER, second
from tests.lab.network.findings import dropping, finds
from tests.lab.network.host_ports import pod_document
from tests.lab.network.hosts import ECHO_PORT, Lab, Namespace, Node, lab, node_document, retry
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab

BALANCER = "fd00:78::f1"
WEB = "fd00:10:96::77"


def ask(client: Namespace, address: str, port: int = ECHO_PORT) -> str:
    return client.ask(address, port)


def answered_by(name: str, client: Namespace) -> bool:
    return ask(client, WEB, 80).startswith(f"{name} ")


def check(network: Lab) -> None:
    n1, n2 = network.nodes
    pods = {name: network.pod(name, node) for name, node in (("a", n1), ("b", n1), ("c", n2))}
    for client, own in pods.values():
        for name, (_, address) in pods.items():
            if own != address:
                assert ask(client, address) == f"{name} {own}"
                assert retry(partial(ask, client, second(address)), 60) == f"{name} {second(own)}"
    a, c = pods["a"][0], pods["c"][0]
    ports = [{"name": "http", "port": 80, "protocol": "TCP"}]
    offered = [{"name": "http", "port": ECHO_PORT, "protocol": "TCP"}]
    for name in ("b", "c"):
        endpoints = [endpoint(second(pods[name][1]), "n1" if name == "b" else "n2")]
        document = slice_document(endpoints, service="web", ports=offered)
        network.put("endpointslices", {**document, "addressType": "IPv6"})
        network.put("services", service_document("web", WEB, ports=ports))
        for client in (a, c):
            retry(partial(answered_by, name, client), 60)


def check_findings(network: Lab) -> None:
    for node in network.nodes:
        # This asks far more often than an agent.
        node.ns.sysctl("net/ipv4/icmp_ratelimit", "0")
        node.ns.sysctl("net/ipv6/icmp/ratelimit", "0")
    network.put("services", service_document("kubernetes", "10.96.0.1"))
    finds(network)
    finds(network, with_pod=False)
    with dropping(network.nodes[1].ns, "prerouting", f"ip6 saddr {CLUSTER['pod_cidr_v6']}"):
        finds(network, ("PodNetworkBroken", "n2"))


def test_pods_and_services_are_reached_by_both_families(network: Lab) -> None:
    check(network)
    check_findings(network)


def test_policies_are_about_both_families(network: Lab) -> None:
    n1, n2 = network.nodes
    pods = {name: network.pod(name, node) for name, node in (("a", n1), ("b", n1), ("c", n2))}
    network.put("namespaces", {"metadata": {"name": "shop"}})
    for name, (_, address) in pods.items():
        document: dict[str, Any] = {
            "metadata": {"namespace": "shop", "name": name, "labels": {"app": name}},
            "spec": {"nodeName": "n2" if name == "c" else "n1", "containers": [{"name": "c"}]},
            "status": {"phase": "Running", "podIP": address},
        }
        network.put("pods", document)
    admitted = [{"podSelector": {"matchLabels": {"app": "a"}}}]
    policy: dict[str, Any] = {"podSelector": {"matchLabels": {"app": "c"}}, "ingress": [{"from": admitted}]}
    network.put("networkpolicies", {"metadata": {"namespace": "shop", "name": "p"}, "spec": policy})
    network.in_force()
    target = second(pods["c"][1])
    assert ask(pods["a"][0], target).startswith("c ")
    with pytest.raises(TimeoutError):
        pods["b"][0].ask(target, ECHO_PORT, timeout=0.5)
    block = f"{second(pods['b'][1])}/128"
    policy["ingress"] = [{"from": [{"ipBlock": {"cidr": block}}]}]
    network.put("networkpolicies", {"metadata": {"namespace": "shop", "name": "p"}, "spec": policy})
    network.in_force()
    assert ask(pods["b"][0], target).startswith("c ")
    with pytest.raises(TimeoutError):
        pods["a"][0].ask(target, ECHO_PORT, timeout=0.5)
    network.remove("networkpolicies", "p", "shop")
    network.in_force()


def test_host_ports_are_served_on_both_families(network: Lab) -> None:
    n1 = network.nodes[0]
    for host, address in ((n1.ns, "fd00:77::1"), (network.outside, "fd00:77::100")):
        host.run("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
    _, own = network.pod("ported", n1)
    hosts = {80: "", 81: "fd00:77::1", 82: "0.0.0.0"}
    ports = [{"containerPort": ECHO_PORT, "hostPort": port, "hostIP": host} for port, host in hosts.items()]
    network.put("pods", pod_document("ported", own, ports))
    network.in_force()
    for port in (80, 81):
        assert retry(partial(ask, network.outside, "fd00:77::1", port), 60) == "ported fd00:77::100"
    for port in (80, 82):
        assert ask(network.outside, n1.address, port).startswith("ported ")
    for address, port in (("fd00:77::1", 82), (n1.address, 81)):
        with pytest.raises(ConnectionRefusedError):
            ask(network.outside, address, port)


def test_source_ranges_cover_a_node_port_on_ipv6(network: Lab) -> None:
    n1 = network.nodes[0]
    for host, address in ((n1.ns, "fd00:79::1"), (network.outside, "fd00:79::100")):
        host.run("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
    _, own = network.pod("a", n1)
    network.put("endpointslices", {**slice_document([endpoint(second(own), "n1")]), "addressType": "IPv6"})

    def admit(*ranges: str) -> None:
        ports = [{"name": "http", "port": 80, "nodePort": 30080}]
        spec: dict[str, Any] = {"type": "LoadBalancer", "ports": ports, "loadBalancerSourceRanges": ranges}
        network.put("services", service_document("web", WEB, **spec))
        network.in_force()

    admit("fd00:79::100/128")
    assert retry(partial(ask, network.outside, "fd00:79::1", 30080), 60) == "a fd00:79::100"
    for others in ("fd00:80::/64", "0.0.0.0/0"):
        admit(others)
        with pytest.raises(TimeoutError):
            network.outside.ask("fd00:79::1", 30080, timeout=0.5)
    network.remove("services", "web", "default")


def test_a_load_balancers_ipv6_address_moves_to_a_healthy_node(network: Lab) -> None:
    for number, host in enumerate((*(node.ns for node in network.nodes), network.outside), start=1):
        host.run("ip", "address", "add", f"fd00:78::{number}/64", "dev", "eth0", "nodad")
    _, own = network.pod("a", network.nodes[0])
    network.put("endpointslices", {**slice_document([endpoint(second(own), "n1")]), "addressType": "IPv6"})
    network.put("services", service_document("web", WEB, type="LoadBalancer", ingress=[{"ip": BALANCER}]))

    def holders() -> list[str]:
        return [node.name for node in network.nodes if BALANCER in node.ns.run("ip", "address")]

    def only(healthy: Node) -> None:
        for number, node in enumerate(network.nodes, start=1):
            network.put("nodes", node_document(node.name, node.address, f"10.244.{number}.0/24", ready=node is healthy))
        retry(lambda: holders() == [healthy.name], 60)

    n1, n2 = network.nodes
    network.in_force()
    only(n1)
    assert retry(partial(ask, network.outside, BALANCER, 80), 60).startswith("a ")
    n1.ns.serve("host", 9000)
    with pytest.raises(ConnectionRefusedError):
        ask(network.outside, BALANCER, 9000)
    only(n2)
    # The client sends nothing meanwhile, so only an advertisement can update its cache.
    hardware = n2.ns.run("ip", "-brief", "link", "show", "eth0").split()[2]
    retry(lambda: hardware in network.outside.run("ip", "neighbour", "show", BALANCER), 60)
    assert retry(partial(ask, network.outside, BALANCER, 80), 60).startswith("a ")
    network.remove("services", "web", "default")
    retry(lambda: not holders(), 60)


def test_both_families_travel_through_a_tunnel(tmp_path_factory: pytest.TempPathFactory) -> None:
    with lab(tmp_path_factory.mktemp("routed"), cluster=CLUSTER, routed=True) as routed:
        check(routed)
        check_findings(routed)
