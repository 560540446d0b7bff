"""What the node reads from the rules of a host's firewall, compared with what happens to a visitor's connection."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.health.firewall import closed_ports
from node.network.linux.netlink import in_namespace
from tests.lab.network.hosts import Namespace

pytestmark = pytest.mark.lab

HOST = "192.0.2.1"
VISITOR = "192.0.2.2"
PORTS = (80, 443)
Pair = tuple[Namespace, Namespace]


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    """A host that listens on PORTS, and a visitor."""
    with contextlib.ExitStack() as stack:
        host, visitor = (Namespace(f"firewall{os.getpid()}-{name}") for name in ("host", "visitor"))
        stack.callback(host.delete)
        stack.callback(visitor.delete)
        host.run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", visitor.name)
        for side, address in ((host, HOST), (visitor, VISITOR)):
            side.run("sh", "-ec", f"ip address add {address}/24 dev eth0; ip link set eth0 up")
        host.run("ip", "route", "add", "default", "via", VISITOR)
        for port in PORTS:
            host.serve("proxy", port)
        yield host, visitor


def iptables(*rules: str, policy: str = "DROP") -> str:
    usual = ("-i lo -j ACCEPT", "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT", "-p udp -j ACCEPT", "-j user")
    lines = ["*filter", f":INPUT {policy}", ":user -", ":open -", "-A open -j ACCEPT"]
    lines += [*(f"-A INPUT {rule}" for rule in usual), *(f"-A user {rule}" for rule in rules), "COMMIT"]
    return "iptables-restore <<END\n" + "\n".join(lines) + "\nEND"


def nft(*rules: str, policy: str = "drop") -> str:
    usual = "iif lo accept; ct state vmap { established : accept, invalid : drop }; ct status dnat accept"
    return f"""nft 'table inet own {{ set web {{ type inet_service; elements = {{ 80, 443 }}; }};
        chain open {{ accept; }}; chain empty {{ }};
        chain input {{ type filter hook input priority 0; policy {policy}; {"; ".join((usual, *rules))}; }}; }}'"""


def early(*rules: str) -> str:
    return (
        f"nft 'table inet own {{ chain early {{ type filter hook prerouting priority raw; {'; '.join(rules)}; }}; }}'"
    )


def reported_with(host: Namespace, script: str, *balancers: str) -> list[int]:
    host.run("sh", "-ec", f"nft flush ruleset; iptables -F; iptables -P INPUT ACCEPT; {script}")
    with Path(host.path).open("rb") as namespace:
        return in_namespace(namespace.fileno(), lambda: closed_ports(PORTS, balancers))


@pytest.mark.parametrize(
    ("script", "closed"),
    [
        ("true", []),
        (iptables("-s 10.0.0.0/8 -j ACCEPT", "-i eth1 -j open", "-p tcp --dport 22 -j ACCEPT"), [80, 443]),
        (iptables('-p tcp -m multiport --dports 22,400:500 -m comment --comment "a -j DROP" -j ACCEPT'), [80]),
        (iptables("-i eth+ -g open"), []),
        (early("tcp dport 443 drop"), [443]),
        (early("ip daddr 172.17.0.2 iifname != docker0 drop", "fib saddr . iif oif missing drop"), []),
        (iptables("-p tcp ! --dport 80 -j DROP", "-s 10.0.0.0/8 -j DROP", policy="ACCEPT"), [443]),
        (iptables("! -s 192.0.2.0/24 -j DROP", "-m mark --mark 1 -j DROP", policy="ACCEPT"), []),
        (iptables("-p tcp --dport 80 -j RETURN", "-j REJECT", policy="ACCEPT"), [443]),
        (nft("ip saddr 10.0.0.0/8 goto open", "udp dport 443 accept", "tcp dport { 22, 70-90 } accept"), [443]),
        (nft("jump empty", "meta l4proto { icmp, ipv6-icmp } accept", "counter drop", policy="accept"), [80, 443]),
        (nft("tcp dport 80 goto empty", "iifname vmap { eth0 : jump open, eth1 : drop }"), [80]),
        (nft("tcp dport @web accept"), []),
    ],
    ids=range(13),
)
def test_the_ports_that_a_visitor_cannot_reach_are_reported(pair: Pair, script: str, closed: list[int]) -> None:
    host, visitor = pair
    assert reported_with(host, script) == closed
    for port in PORTS:
        with pytest.raises((TimeoutError, ConnectionRefusedError)) if port in closed else contextlib.nullcontext():
            visitor.ask(HOST, port, timeout=0.2 if port in closed else 30)


def test_a_port_that_is_opened_to_chosen_visitors_is_not_reported(pair: Pair) -> None:
    assert reported_with(pair[0], iptables("-s 10.0.0.0/8 -p tcp --dport 443 -j ACCEPT")) == [80]
    assert reported_with(pair[0], nft("iifname vpn0 tcp dport 80 jump open")) == [443]


@pytest.mark.parametrize(
    ("balancer", "closed"),
    [("10.1.2.3", []), ("127.0.0.1", []), ("172.16.0.0/12", [80, 443]), ("0.0.0.0/0", [80, 443]), ("::1", [80, 443])],
)
def test_visitors_may_come_through_a_listed_load_balancer(pair: Pair, balancer: str, closed: list[int]) -> None:
    assert reported_with(pair[0], iptables("-s 10.0.0.0/8 -j ACCEPT"), balancer) == closed
    assert reported_with(pair[0], nft("ip saddr { 10.0.0.0-10.9.0.0, 11.0.0.1 } accept"), balancer) == closed
