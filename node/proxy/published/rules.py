"""The table that leads the first packet of a connection to a published port through the host's input rules. Pure.

    prerouting      marks it, so that service routing does not translate it
    input           the host's own rules see it as its client has sent it
    admitted        leaves it to a program that listens there, or else sends a copy over loopback in its place
    returning       takes the mark off the copy, which service routing then translates

So the kernel evaluates the real rules, whichever program wrote them, and the pod still sees its client. Later packets
belong to a tracked connection and make no detour. Loopback is the way back because firewalls let it pass.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from node.network.ipam import Address, Network
from node.network.linux.nft import NOTHING, Element, RulesetFragment
from node.network.linux.nft_ipv6 import in_ipv6
from node.network.settings import HOST_MARK
from node.proxy.model import PortRoute

PORTS_TABLE = "kybern-ports"
HOOKS = {
    # Before fragments are joined, which is not done for untracked packets.
    "returning": "{ type filter hook prerouting priority -450; policy accept; }",
    # After connection tracking, and before service routing.
    "prerouting": "{ type filter hook prerouting priority -140; policy accept; }",
    "output": "{ type filter hook output priority -140; policy accept; }",
    # After every firewall, and before the connection is recorded.
    "admitted": "{ type filter hook input priority 100000; policy accept; }",
}
_SOCKETS = "{ type ipv4_addr . inet_proto . inet_service; }"
_PORTS = "{ type inet_proto . inet_service; }"
_SETS = {"addresses": _SOCKETS, "node-ports": _PORTS, "own": "{ type ipv4_addr; }", "in-use": _SOCKETS}
_BY_PORT = "meta l4proto . th dport"
_BY_ADDRESS = f"ip daddr . {_BY_PORT}"
_MARKED = f"meta mark & {HOST_MARK:#x} != 0"
_HAS_PROGRAM = "ip daddr @own socket transparent { 0, 1 }"


def compile_frame(pods: Network, own: Iterable[Address], in_use: Iterable[tuple[Address, str, int]]) -> RulesetFragment:
    """What holds without any published port, in the IP version of `pods`.

    Args:
        pods: the range of all pods. They are not outside, so the firewall is not asked about them.
        own: the host's addresses. Its programs have no claim to that of a load balancer, even if they listen on all.
        in_use: the published ports that programs of any host have. Only a host's own kernel can look for their sockets,
            and it cannot for packets that the host sends.
    """
    is_ipv4 = pods.version == 4
    # The copy is untracked, and setting a zone is the only way to undo that.
    restore = f"ct zone set 0 meta mark set meta mark & {0xFFFFFFFF ^ HOST_MARK:#x}"
    chains = {
        "returning": (f"iif lo {_MARKED} ct state untracked {restore}",),
        "prerouting": (
            "ct state != new accept",
            "iif lo accept",
            f"{_BY_ADDRESS} @in-use goto to-host",
            f"{_BY_ADDRESS} @addresses fib daddr type local goto published",
            f"{_BY_PORT} @node-ports fib daddr type local goto published",
        ),
        "published": (
            f"{_HAS_PROGRAM} goto to-host",
            f"ip saddr {pods} accept",
            # Stored (0.6.0): see `legacy.py`.
            f"{_BY_PORT} @inherited accept",
            "goto to-host",
        ),
        "output": (f"ct state new {_BY_ADDRESS} @in-use goto to-host",),
        "to-host": (f"meta mark set meta mark | {HOST_MARK:#x}",),
        "admitted": (f"{_MARKED} iif != lo ct state new goto to-program-or-pod",),
        "to-program-or-pod": (
            "ct status dnat accept",
            f"{_HAS_PROGRAM} accept",
            f"dup to {'127.0.0.1' if is_ipv4 else '::1'} device lo drop",
        ),
    }
    elements = {Element("own", str(address)) for address in own if address.version == pods.version}
    elements.update(
        Element("in-use", f"{a} . {name} . {port}") for a, name, port in in_use if a.version == pods.version
    )
    frame = RulesetFragment(_SETS | {"inherited": _PORTS}, chains, frozenset(elements))
    return frame if is_ipv4 else in_ipv6(frame)


def ports_of(routes: Iterable[PortRoute]) -> Iterator[tuple[str, int]]:
    """Protocol and number of each port that the routes publish."""
    for route in routes:
        if route.external_ips or route.ingress_ips:
            yield route.protocol, route.port
        if route.node_port:
            yield route.protocol, route.node_port


def compile_published(routes: Collection[PortRoute], inherited: Collection[tuple[str, int]]) -> RulesetFragment:
    """The elements for one Service or pod. The firewall is not asked about those of its ports that are `inherited`."""
    elements = {
        Element("inherited", f"{name} . {port}") for name, port in ports_of(routes) if (name, port) in inherited
    }
    for route in routes:
        addresses = (*route.external_ips, *route.ingress_ips)
        elements.update(Element("addresses", f"{address} . {route.protocol} . {route.port}") for address in addresses)
        if route.node_port:
            elements.add(Element("node-ports", f"{route.protocol} . {route.node_port}"))
    return RulesetFragment(elements=frozenset(elements)) if elements else NOTHING
