"""Addresses of load balancers: who answers for them, and what the nodes tell others."""

from __future__ import annotations

import json
import re
import socket

import pytest

from tests.lab.network.hosts import NETWORK, Lab, Node, node_document, retry
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab

ADDRESS = f"{NETWORK}.241"


def balance(lab: Lab, *pods: str, addresses: tuple[str, ...] = (ADDRESS,), **spec: object) -> None:
    endpoints = [endpoint(lab.pods[pod][1], "n1" if lab.pods[pod][1].startswith("10.244.1.") else "n2") for pod in pods]
    lab.put("endpointslices", slice_document(endpoints))
    ingress = [{"ip": address} for address in addresses]
    lab.put("services", service_document(type="LoadBalancer", ingress=ingress, **spec))  # type: ignore[arg-type]
    lab.in_force()


def holders(lab: Lab) -> list[Node]:
    return [node for node in lab.nodes if f"{ADDRESS}/32" in node.ns.run("ip", "addr", "show", "kyb0")]


def test_l2_announcement_fails_over_when_its_node_dies(network: Lab) -> None:
    n1, n2 = network.nodes
    for name, node in (("a", n1), ("c", n2)):
        network.pod(name, node)
    balance(network, "a", "c")
    retry(lambda: len(holders(network)) == 1)
    [first] = holders(network)
    [second] = {n1, n2} - {first}
    retry(lambda: network.outside.ask(ADDRESS, 80).split()[0] in "ac")
    # Only the Service's port; nothing of the host itself.
    first.ns.serve("host", 9000)
    with pytest.raises(ConnectionRefusedError):
        network.outside.ask(ADDRESS, 9000)
    # It restarts, and the address stays.
    first.kill()
    first.start()
    first.ready()
    assert holders(network) == [first]
    # It dies: the control plane says so, and the neighbours learn who has the address by now.
    first.kill()
    first.ns.run("ip", "link", "set", "eth0", "down")
    number = 1 if first is n1 else 2
    second.put("nodes", node_document(first.name, first.address, f"10.244.{number}.0/24", ready=False))
    balance_on = "a" if second is n1 else "c"
    second.put("endpointslices", slice_document([endpoint(network.pods[balance_on][1], second.name)]))
    retry(lambda: network.outside.ask(ADDRESS, 80, timeout=0.5).startswith(balance_on))
    first.ns.run("ip", "link", "set", "eth0", "up")
    first.ns.run("ip", "addr", "del", f"{ADDRESS}/32", "dev", "kyb0")
    first.start()
    first.ready()
    for node in network.nodes:
        node.put("nodes", node_document(first.name, first.address, f"10.244.{number}.0/24"))


def test_the_nodes_own_addresses_and_their_health_checks(network: Lab) -> None:
    n1, n2 = network.nodes
    for name, node in (("a", n1), ("c", n2)):
        network.pod(name, node)
    balance(
        network,
        "c",
        addresses=(n1.address, n2.address),
        externalTrafficPolicy="Local",
        healthCheckNodePort=31999,
    )
    # Clients are seen as they are, and a node without endpoints says so to who asks.
    assert network.outside.ask(n2.address, 80) == f"c {NETWORK}.100"
    with pytest.raises(TimeoutError):
        network.outside.ask(n1.address, 80, timeout=0.3)

    def health(node: Node) -> tuple[str, int]:
        text = network.outside.run("curl", "-si", "-m2", f"http://{node.address}:31999/healthz")
        status_match = re.match(r"HTTP/1.1 (\d+)", text)
        assert status_match is not None
        return status_match[1], json.loads(text.splitlines()[-1])["localEndpoints"]

    retry(lambda: health(n1) == ("503", 0))
    retry(lambda: health(n2) == ("200", 1))
    balance(network, "a", addresses=(n1.address,), externalTrafficPolicy="Local", healthCheckNodePort=31999)
    retry(lambda: (health(n1), health(n2)) == (("200", 1), ("503", 0)))
    network.remove("services", "web", "default")
    retry(lambda: not network.outside.run("curl", "-s", "-m2", f"http://{n1.address}:31999/", check=False))


def test_port_10256_answers_a_balancer_and_a_taken_one_stops_nothing(network: Lab) -> None:
    n1 = network.nodes[0]

    def health(path: str) -> str:
        return network.outside.run("curl", "-si", "-m2", f"http://{n1.address}:10256{path}", check=False)[9:12]

    retry(lambda: (health("/healthz"), health("/livez")) == ("200", "200"))
    n1.kill()
    with n1.ns.socket(socket.SOCK_STREAM) as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        taken.bind(("", 10256))
        taken.listen()
        n1.start()
        n1.ready()
    retry(lambda: health("/healthz") == "200", 90)
