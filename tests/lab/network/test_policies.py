"""Network policies with real packets."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.lab.network.hosts import ECHO_PORT, Lab, Namespace, retry
from tests.lab.network.policies import policy, reaches
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab

# Pods by name: node, namespace, labels.
PODS = {
    "db": (0, "shop", {"app": "db"}),
    "web": (0, "shop", {"app": "web"}),
    "far": (1, "shop", {"app": "web"}),
    "stranger": (1, "other", {"app": "web"}),
}


def pod_document(name: str, address: str) -> dict[str, Any]:
    number, namespace, labels = PODS[name]
    ports = [{"name": "echo", "containerPort": ECHO_PORT}]
    return {
        "metadata": {"namespace": namespace, "name": name, "labels": labels},
        "spec": {"nodeName": f"n{number + 1}", "containers": [{"name": "c", "ports": ports}]},
        "status": {"phase": "Running", "podIP": address},
    }


@pytest.fixture
def pods(network: Lab) -> Iterator[dict[str, tuple[Namespace, str]]]:
    by_name = {}
    for namespace in ("shop", "other"):
        network.put("namespaces", {"metadata": {"name": namespace, "labels": {"team": namespace}}})
    for name, (number, _, _) in PODS.items():
        by_name[name] = network.pod(name, network.nodes[number])
        network.put("pods", pod_document(name, by_name[name][1]))
    yield by_name
    for name in ("a", "b"):
        network.remove("networkpolicies", name, "shop")
    network.in_force()


@pytest.fixture
def trusted_outside(network: Lab) -> Iterator[None]:
    with network.nodes[0].trusting("192.168.77.100/32"):
        yield


@pytest.mark.usefixtures("trusted_outside")
def test_ingress_rules_admit_only_their_peers(network: Lab, pods: dict[str, tuple[Namespace, str]]) -> None:
    n1, n2 = network.nodes
    db = pods["db"][1]
    clients = {name: pods[name][0] for name in ("web", "far", "stranger")} | {"outside": network.outside, "n2": n2.ns}
    network.outside.run("ip", "route", "replace", "10.244.1.0/24", "via", n1.address)

    def who() -> set[str]:
        return {name for name, client in clients.items() if reaches(client, db)}

    assert who() == clients.keys()
    by_labels = [{"podSelector": {"matchLabels": {"app": "web"}}}]
    ports = [{"port": "echo", "protocol": "TCP"}]
    network.put("networkpolicies", policy("a", {"app": "db"}, ingress=[{"from": by_labels, "ports": ports}]))
    network.in_force()
    assert who() == {"web", "far"}
    # The node that the pod is on always gets through: it probes the pod.
    assert reaches(n1.ns, db)
    assert not reaches(pods["web"][0], db, ECHO_PORT + 1)
    # Another policy adds to what the first allows.
    others = [
        {"namespaceSelector": {"matchLabels": {"team": "other"}}},
        {"ipBlock": {"cidr": "192.168.77.0/24", "except": ["192.168.77.12/32"]}},
    ]
    network.put("networkpolicies", policy("b", {"app": "db"}, ingress=[{"from": others}]))
    network.in_force()
    assert who() == {"web", "far", "stranger", "outside"}
    # The pod's labels decide, as they are.
    changed = pod_document("far", pods["far"][1])
    changed["metadata"]["labels"] = {"app": "batch"}
    network.put("pods", changed)
    network.in_force()
    assert who() == {"web", "stranger", "outside"}


def test_egress_rules_allow_only_their_peers(network: Lab, pods: dict[str, tuple[Namespace, str]]) -> None:
    web = pods["web"][0]
    network.outside.serve("outside")
    network.put("endpointslices", slice_document([endpoint(pods["db"][1]), endpoint(pods["web"][1])], service="db"))
    network.put("services", service_document("db", "10.96.3.1"))
    to_db = {"to": [{"podSelector": {"matchLabels": {"app": "db"}}}], "ports": [{"port": 8000, "endPort": 9000}]}
    network.put("networkpolicies", policy("a", {"app": "web"}, policyTypes=["Egress"], egress=[to_db]))
    network.in_force()
    assert reaches(web, pods["db"][1])
    assert not reaches(web, pods["far"][1])
    assert not reaches(web, "192.168.77.100")
    # Services are what they lead to; and a pod always reaches itself.
    assert {web.ask("10.96.3.1", 80).split()[0] for _ in range(20)} == {"db", "web"}
    # Coming in is no matter of this policy, and answers go out.
    assert reaches(pods["stranger"][0], pods["web"][1])
    # Names are asked of the node's own server.
    assert "10.96.3.1" in web.run("dig", "@10.96.0.10", "+short", "db.default.svc.cluster.local")


def test_a_policy_ends_established_connections_that_it_forbids(
    network: Lab, pods: dict[str, tuple[Namespace, str]], capsys: pytest.CaptureFixture[str]
) -> None:
    server = pods["db"][0].socket(socket.SOCK_STREAM, ("0.0.0.0", 7000))
    server.listen()
    with server, pods["far"][0].socket(socket.SOCK_STREAM) as client:
        client.settimeout(60)
        client.connect((pods["db"][1], 7000))
        connection, _ = server.accept()
        with connection:
            connection.settimeout(0.05)
            started = time.monotonic()
            network.put("networkpolicies", policy("a", {"app": "db"}))

            def is_cut() -> bool:
                client.send(b"?")
                try:
                    connection.recv(10)
                except TimeoutError:
                    return True
                return False

            retry(is_cut)
            seconds = time.monotonic() - started
    with capsys.disabled():
        print(f"\na connection that a new policy forbids ended after {seconds * 1000:.0f} ms")


def test_an_agent_that_dies_leaves_policies_in_force_and_one_that_comes_back_does_not_touch_them(
    network: Lab, pods: dict[str, tuple[Namespace, str]]
) -> None:
    n1 = network.nodes[0]
    network.put("networkpolicies", policy("a", {"app": "db"}))
    network.in_force()

    def table() -> str:
        return n1.ns.run("nft", "-a", "list", "table", "inet", "kybern-policies")

    before = table()
    n1.kill()
    assert not reaches(pods["far"][0], pods["db"][1])
    n1.start()
    n1.ready()
    n1.in_force()
    assert table() == before
    network.remove("networkpolicies", "a", "shop")
    network.in_force()
    assert reaches(pods["far"][0], pods["db"][1])
    assert "kybern-policies" not in n1.ns.run("nft", "list", "tables")
