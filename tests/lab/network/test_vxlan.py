"""Nodes with a router between them that drops pods' addresses: real packets through the tunnel."""

from __future__ import annotations

import socket
from functools import partial

import pytest

from tests.lab.network.hosts import ECHO_PORT, Lab, Namespace, node_document, retry
from tests.lab.network.routed import Services

pytestmark = pytest.mark.lab

ROUTED = True


def ask(client: Namespace, address: str, port: int = ECHO_PORT) -> str:
    return client.ask(address, port)


def largest(client: Namespace, address: str) -> int:
    """The largest packet that gets there and back in one piece."""
    with client.socket(socket.SOCK_DGRAM) as sock:
        # IP_MTU_DISCOVER, IP_PMTUDISC_DO: no fragments. IP_MTU: what the kernel takes.
        sock.setsockopt(socket.IPPROTO_IP, 10, 2)
        sock.settimeout(5)
        sock.connect((address, ECHO_PORT))
        size = sock.getsockopt(socket.IPPROTO_IP, 14)
        sock.send(bytes(size - 28))
        assert sock.recv(100)
    return size


def has_mtu(pod: Namespace, mtu: int) -> bool:
    return f"mtu {mtu} " in pod.run("ip", "link", "show", "eth0")


def test_pods_nodes_and_services_reach_each_other_across_a_router(network: Lab) -> None:
    n1, n2 = network.nodes
    a, a_ip = network.pod("a", n1)
    b, b_ip = network.pod("b", n2)
    assert ask(a, b_ip) == f"b {a_ip}"
    assert ask(b, a_ip) == f"a {b_ip}"
    assert a.ask(b_ip, ECHO_PORT, udp=True).startswith("b ")
    n2.ns.serve("n2", 9000)
    assert ask(n1.ns, b_ip) == "b 10.244.1.1"
    # The router knows nodes alone: pods ask other nodes under their own node's address.
    assert ask(a, n2.address, 9000) == f"n2 {n1.address}"
    services = Services(network)
    services.put("web", "10.96.1.1", ["b"], node_port=30080)
    assert ask(a, "10.96.1.1", 80) == f"b {a_ip}"
    assert ask(n1.ns, "10.96.1.1", 80) == "b 10.244.1.1"
    assert ask(network.outside, n1.address, 30080).startswith("b ")
    services.remove_all()


def test_policies_hold_across_the_tunnel(network: Lab) -> None:
    n1, n2 = network.nodes
    (a, a_ip), (_, b_ip), (c, c_ip) = network.pod("a", n1), network.pod("b", n2), network.pod("c", n1)
    network.put("namespaces", {"metadata": {"name": "shop"}})
    for name, address, node in (("a", a_ip, "n1"), ("b", b_ip, "n2"), ("c", c_ip, "n1")):
        document = {
            "metadata": {"namespace": "shop", "name": name, "labels": {"app": name}},
            "spec": {"nodeName": node, "containers": [{"name": "c"}]},
            "status": {"phase": "Running", "podIP": address},
        }
        network.put("pods", document)
    chosen = {"podSelector": {"matchLabels": {"app": "b"}}, "policyTypes": ["Ingress"]}
    from_a = [{"from": [{"podSelector": {"matchLabels": {"app": "a"}}}]}]
    network.put(
        "networkpolicies", {"metadata": {"namespace": "shop", "name": "p"}, "spec": {**chosen, "ingress": from_a}}
    )
    network.in_force()
    assert ask(a, b_ip).startswith("b ")
    with pytest.raises(TimeoutError):
        c.ask(b_ip, ECHO_PORT, timeout=0.3)
    network.remove("networkpolicies", "p", "shop")
    network.in_force()
    assert ask(c, b_ip).startswith("b ")


def test_an_agent_that_starts_again_changes_nothing(network: Lab) -> None:
    n1, n2 = network.nodes
    (a, a_ip), (_, b_ip) = network.pod("a", n1), network.pod("b", n2)

    def state() -> list[str]:
        shown = ("-d link show kyb-vxlan", "neigh show dev kyb-vxlan", "route show proto 75")
        return [n1.ns.run("ip", *what.split()) for what in shown] + [n1.ns.run("bridge", "fdb", "show"), n1.rules()]

    before = state()
    n1.kill()
    assert ask(a, b_ip) == f"b {a_ip}"
    n1.start()
    n1.ready()
    n1.in_force()
    assert state() == before
    assert ask(a, b_ip) == f"b {a_ip}"


def test_pods_that_run_follow_the_mtu_of_the_nodes_link(network: Lab) -> None:
    n1, n2 = network.nodes
    (a, _), (_, b_ip) = network.pod("a", n1), network.pod("b", n2)
    assert largest(a, b_ip) == 1450
    for mtu in (1400, 1500):
        n1.ns.run("ip", "link", "set", "eth0", "mtu", str(mtu))
        retry(partial(has_mtu, a, mtu - 50), 60)
        # The host's end of the link follows the pod's.
        assert retry(partial(largest, a, b_ip)) == mtu - 50


def test_the_tunnel_goes_with_the_last_node_that_needs_it(network: Lab) -> None:
    n1 = network.nodes[0]
    a, _ = network.pod("a", n1)
    n1.remove("nodes", "n2")
    retry(lambda: "kyb-vxlan" not in n1.ns.run("ip", "link"), 60)
    retry(partial(has_mtu, a, 1500), 60)


def test_a_port_that_another_program_has_is_a_finding_and_keeps_nobody_busy(network: Lab) -> None:
    n1, n2 = network.nodes
    n1.remove("nodes", "n2")
    retry(lambda: ":4789" not in n1.ns.run("ss", "-uln"), 60)
    with n1.ns.socket(socket.SOCK_DGRAM, ("0.0.0.0", 4789)):
        n1.put("nodes", node_document("n2", n2.address, "10.244.2.0/24"))
        retry(lambda: ("TunnelFailed", "") in n1.findings(), 60)
        retry(lambda: n1.ns.run("sh", "-c", "timeout 1 ip monitor link || true") == "", 60)
    n1.put("nodes", node_document("n2", n2.address, "10.244.2.0/24", ready=False))
    retry(partial(ask, network.pod("a", n1)[0], network.pod("b", n2)[1]), 60)
