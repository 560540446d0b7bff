"""Routes to the other nodes' pods, and to the services' range.

One route per node: by way of its InternalIP where it shares a link with this one, or into a tunnel (see
node.network.overlay.transport). All routes carry a protocol number of our own; by it they are found again and removed.
"""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum
from ipaddress import ip_address, ip_network

from pyroute2.netlink.rtnl import RTM_DELROUTE, RTM_GETROUTE, RTM_NEWROUTE
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from node.network.ipam import Address, Network
from node.network.linux.netlink import REPLACE, Netlink, NetlinkError, Request, message, read

log = logging.getLogger(__name__)

# `proto 75` in the output of `ip route`; numbers from 5 up are free for routing daemons (rtnetlink(7)).
PROTOCOL = 75

_MAIN_TABLE = 254
_SCOPE_GLOBAL = 0
_SCOPE_LINK = 253
_UNICAST = 1
_UNREACHABLE = 7
# RTNH_F_ONLINK and the bit of RTAX_MTU, of linux/rtnetlink.h.
_ONLINK = 4
_LOCK_MTU = 1 << 2


@dataclass(frozen=True)
class Route:
    """A route through the interface with that index, with an optional gateway and source address.

    `onlink`: the gateway is directly reachable although it is in none of the interface's networks.
    """

    destination: Network
    interface: int = 0
    gateway: Address | None = None
    source: Address | None = None
    onlink: bool = field(default=False, compare=False)
    # Packets without a better route are refused.
    refused: bool = False
    # 0 for that of the interface.
    mtu: int = 0


class Reachability(Enum):
    """How a host is reached when it is not on a link of this one."""

    # By a router in between.
    ROUTED = "routed"
    # Not at all, for now: no route leads there, or the address is one of this host.
    NONE = "none"


class RouteTable:
    """Our routes of one family in the kernel's main table; not thread-safe."""

    def __init__(self, family: int = socket.AF_INET) -> None:
        self._family = family
        self._netlink = Netlink()

    def close(self) -> None:
        """Close the socket."""
        self._netlink.close()

    def sync(self, desired: Iterable[Route]) -> None:
        """Make our routes these, at most one for each destination.

        Raises:
            NetlinkError: when the kernel refuses a route.
        """
        present = self.ours()
        by_destination = {route.destination: route for route in desired}
        requests = [_request(RTM_NEWROUTE, route) for d, route in by_destination.items() if present.get(d) != route]
        requests += [
            _request(RTM_DELROUTE, Route(destination)) for destination in present if destination not in by_destination
        ]
        if requests:
            self._netlink.run(*requests)
            log.info("routes to other nodes and services: %d, changed %d", len(by_destination), len(requests))

    def ours(self) -> dict[Network, Route]:
        """Every route of ours, by destination."""
        routes = {}
        request = Request("listing routes", RTM_GETROUTE, message(rtmsg, {"family": self._family}))
        for data in self._netlink.dump(request):
            entry = read(rtmsg, data)
            if entry["proto"] != PROTOCOL or entry["table"] != _MAIN_TABLE:
                continue
            anybody = "::" if self._family == socket.AF_INET6 else "0.0.0.0"
            destination = ip_network(f"{entry.get_attr('RTA_DST') or anybody}/{entry['dst_len']}")
            gateway, source = entry.get_attr("RTA_GATEWAY"), entry.get_attr("RTA_PREFSRC")
            metrics = entry.get_attr("RTA_METRICS")
            routes[destination] = Route(
                destination,
                0 if entry["type"] == _UNREACHABLE else entry.get_attr("RTA_OIF") or 0,
                gateway and ip_address(gateway),
                source and ip_address(source),
                refused=entry["type"] == _UNREACHABLE,
                mtu=(metrics and metrics.get_attr("RTAX_MTU")) or 0,
            )
        return routes

    def clear(self) -> None:
        """Remove every route of ours."""
        self._netlink.run(*(_request(RTM_DELROUTE, Route(destination)) for destination in self.ours()))

    def reachability(self, address: Address) -> int | Reachability:
        """The index of the interface on whose link the address is; otherwise a `Reachability`.

        Raises:
            NetlinkError: when the kernel does not say.
        """
        request = Request(
            f"looking for the way to {address}",
            RTM_GETROUTE,
            message(rtmsg, {"family": socket.AF_INET, "dst_len": 32}, [("RTA_DST", str(address))]),
        )
        try:
            route = read(rtmsg, self._netlink.get(request))
        except NetlinkError as error:
            if error.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EINVAL, errno.EACCES):
                # The last two are what `blackhole` and `prohibit` routes answer.
                return Reachability.NONE
            raise
        if route["type"] != _UNICAST:
            return Reachability.NONE
        interface: int = route.get_attr("RTA_OIF")
        return Reachability.ROUTED if route.get_attr("RTA_GATEWAY") else interface


def _request(kind: int, route: Route) -> Request:
    adding = kind == RTM_NEWROUTE
    fields = {
        "family": socket.AF_INET if route.destination.version == 4 else socket.AF_INET6,
        "dst_len": route.destination.prefixlen,
        "table": _MAIN_TABLE,
        "proto": PROTOCOL,
        # A deletion matches any scope only with RT_SCOPE_NOWHERE.
        "scope": 255 if not adding else _SCOPE_GLOBAL if route.gateway else _SCOPE_LINK,
        # 0, in a deletion, matches every type.
        "type": 0 if not adding else _UNREACHABLE if route.refused else _UNICAST,
        "flags": _ONLINK if route.onlink else 0,
    }
    attributes: list[tuple[str, object]] = [("RTA_DST", str(route.destination.network_address))]
    if route.interface:
        attributes.append(("RTA_OIF", route.interface))
    if route.gateway is not None:
        attributes.append(("RTA_GATEWAY", str(route.gateway)))
    if route.source is not None:
        attributes.append(("RTA_PREFSRC", str(route.source)))
    if route.mtu:
        # Older kernels forward IPv6 by a route's MTU only if it is locked.
        lock = [("RTAX_LOCK", _LOCK_MTU)] if route.destination.version == 6 else []
        attributes.append(("RTA_METRICS", {"attrs": [("RTAX_MTU", route.mtu), *lock]}))
    return Request(
        f"{'adding' if adding else 'removing'} the route to {route.destination}",
        kind,
        message(rtmsg, fields, attributes),
        REPLACE if adding else 0,
        frozenset() if adding else frozenset({errno.ESRCH}),
    )
