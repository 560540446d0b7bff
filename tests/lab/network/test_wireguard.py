"""Encrypted traffic between nodes: what passes the router between them, and what does not."""

from __future__ import annotations

import socket
from contextlib import ExitStack

import pytest

from tests.lab.network.hosts import ECHO_PORT, Lab, Namespace, exchange_keys, retry
from tests.lab.network.packets import frames
from tests.lab.network.routed import Services

pytestmark = pytest.mark.lab

ROUTED = True
CLUSTER = {"pod_transport": "wireguard"}


def ask(client: Namespace, address: str, port: int = ECHO_PORT) -> str:
    return client.ask(address, port)


def test_nothing_passes_between_nodes_in_the_clear(network: Lab) -> None:
    n1, n2 = network.nodes
    assert network.router is not None
    (a, a_ip), (b, b_ip) = network.pod("a", n1), network.pod("secret-word", n2)
    # Without a key of the other node nothing is sent at all.
    with frames(network.router, "eth0") as seen, pytest.raises(OSError):
        a.ask(b_ip, ECHO_PORT, timeout=1)
    assert not any(socket.inet_aton(b_ip) in frame for frame in seen)
    exchange_keys(network)
    retry(lambda: ask(a, b_ip), 60)
    with frames(network.router, "eth0") as seen:
        assert ask(a, b_ip) == f"secret-word {a_ip}"
    assert seen
    assert not any(b"secret-word" in frame or socket.inet_aton(b_ip) in frame for frame in seen)
    assert ask(b, a_ip) == f"a {b_ip}"
    assert "mtu 1440 " in a.run("ip", "link", "show", "eth0")
    services = Services(network)
    services.put("web", "10.96.1.1", ["secret-word"])
    assert ask(a, "10.96.1.1", 80) == f"secret-word {a_ip}"
    services.remove_all()


def test_the_tunnel_goes_on_without_its_agent(network: Lab) -> None:
    n1, n2 = network.nodes
    (a, a_ip), (_, b_ip) = network.pod("a", n1), network.pod("secret-word", n2)
    exchange_keys(network)
    retry(lambda: ask(a, b_ip), 60)
    link = n1.ns.run("ip", "link", "show", "kyb-wg")
    n1.kill()
    assert ask(a, b_ip) == f"secret-word {a_ip}"
    n1.start()
    n1.ready()
    assert ask(a, b_ip) == f"secret-word {a_ip}"
    assert n1.ns.run("ip", "link", "show", "kyb-wg") == link


def test_a_port_that_another_program_has_is_a_finding(network: Lab) -> None:
    n1, _ = network.nodes
    exchange_keys(network)
    n1.ready()
    with ExitStack() as stack:
        with n1.paused():
            n1.ns.run("ip", "link", "delete", "kyb-wg")
            retry(lambda: ":51820" not in n1.ns.run("ss", "-uln"), 60)
            stack.enter_context(n1.ns.socket(socket.SOCK_DGRAM, ("0.0.0.0", 51820)))
        retry(lambda: ("TunnelFailed", "") in n1.findings(), 60)
