"""Host ports of pods with real packets."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from tests.lab.network.hosts import ECHO_PORT, NETWORK, Lab, retry

pytestmark = pytest.mark.lab

OUTSIDE = f"{NETWORK}.100"


def pod_document(name: str, address: str, ports: list[dict[str, Any]], phase: str = "Running") -> dict[str, Any]:
    return {
        "metadata": {"namespace": "default", "name": name},
        "spec": {"nodeName": "n1", "containers": [{"name": "c", "ports": ports}]},
        "status": {"phase": phase, "podIP": address},
    }


def test_host_ports_lead_to_their_pod(network: Lab) -> None:
    n1, n2 = network.nodes
    a, a_ip = network.pod("a", n1)
    b, b_ip = network.pod("b", n1)
    everywhere = [{"containerPort": ECHO_PORT, "hostPort": 80, "protocol": p} for p in ("TCP", "UDP")]
    network.put("pods", pod_document("a", a_ip, everywhere))
    on_one = {"containerPort": ECHO_PORT, "hostPort": 81, "hostIP": n1.address}
    dns = {"containerPort": ECHO_PORT, "hostPort": 53, "protocol": "UDP"}
    network.put("pods", pod_document("b", b_ip, [on_one, dns]))
    network.in_force()
    # From everywhere, and the pod sees who asks.
    for udp in (False, True):
        assert network.outside.ask(n1.address, 80, udp=udp) == f"a {OUTSIDE}"
        assert b.ask(n1.address, 80, udp=udp) == f"a {b_ip}"
        assert a.ask(n1.address, 80, udp=udp).startswith("a ")
        assert n2.ns.ask(n1.address, 80, udp=udp) == f"a {n2.address}"
        assert n1.ns.ask(n1.address, 80, udp=udp).startswith("a ")
    assert n1.ns.ask("10.244.1.1", 80).startswith("a ")
    with pytest.raises(ConnectionRefusedError):
        network.outside.ask(n2.address, 80)
    # Of one address of the host alone.
    assert network.outside.ask(n1.address, 81) == f"b {OUTSIDE}"
    with pytest.raises(ConnectionRefusedError):
        n1.ns.ask("10.244.1.1", 81)
    # A pod that serves DNS for the neighbours does not get the cluster's questions.
    assert network.outside.ask(n1.address, 53, udp=True) == f"b {OUTSIDE}"
    assert a.run("dig", "@10.96.0.10", "+short", "kubernetes.default.svc.cluster.local", "+tries=1") == ""
    # A UDP client finds the next pod with the port, though it sends from one port of its own.
    assert network.outside.ask(n1.address, 80, udp=True, source=4111).startswith("a ")
    network.put("pods", pod_document("a", a_ip, everywhere, phase="Succeeded"), pod_document("b", b_ip, everywhere))
    network.in_force()
    retry(lambda: network.outside.ask(n1.address, 80, udp=True, source=4111).startswith("b "))
    network.remove("pods", "b", "default")
    network.in_force()
    with pytest.raises(ConnectionRefusedError):
        network.outside.ask(n1.address, 80)
    # The listener for loopback is closed apart from the rules.
    retry(lambda: not n1.ns.run("ss", "-Hltn", "sport = :80"))
    with n1.ns.socket(socket.SOCK_STREAM, ("0.0.0.0", 80)):
        pass
