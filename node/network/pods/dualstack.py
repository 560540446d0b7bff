"""Dual stack: mirrors the pod network's IPv4 addresses and routes in IPv6.

Nodes need no IPv6 addresses of their own for it: each has one on its uplink that only neighbours know, and that follows
from its IPv4 address. (Through a tunnel packets travel as the others do.)
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from pathlib import Path
from typing import Any

from pyroute2.netlink.rtnl import RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR, RTM_NEWROUTE
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from kybern.config.rules.dualstack import Ipv6Ranges
from node.network.ipam import gateway_of, link_local_address
from node.network.linux import arp
from node.network.linux.links import BRIDGE, POD_INTERFACE, Uplink
from node.network.linux.netlink import REPLACE, Netlink, Request, in_namespace, message, read
from node.network.linux.routes import Route, RouteTable

log = logging.getLogger(__name__)

_SETTINGS = Path("/proc/sys/net/ipv6/conf")
# IFA_F_NODAD: skip duplicate address detection, so that the address is usable immediately.
_IFA_F_NODAD = 0x02
_MIN_MTU = 1280
# A load balancer's address is never preferred as a source, and expires unless the agent keeps renewing it.
_LIFETIMES = ("IFA_CACHEINFO", {"ifa_preferred": 0, "ifa_valid": 120, "cstamp": 0, "tstamp": 0})


def translated(route: Route, family: Ipv6Ranges) -> Route | None:
    """The IPv6 counterpart of a route, if it has one. Pure."""
    destination, gateway, source = route.destination, route.gateway, route.source
    if not isinstance(destination, IPv4Network):
        return None
    inside = destination.subnet_of(family.first_pods)
    return Route(
        family.network(destination) if inside else family.services,
        route.interface,
        # The kernel refuses any other gateway while a route through another link covers it, as the replaced one does.
        link_local_address(gateway) if isinstance(gateway, IPv4Address) else None,
        family.address(source) if isinstance(source, IPv4Address) else None,
        route.onlink,
        route.refused,
        route.mtu and max(route.mtu, _MIN_MTU),
    )


class IPv6PodNetwork:
    """Not thread-safe."""

    def __init__(self, family: Ipv6Ranges) -> None:
        self._family = family
        self._netlink = Netlink()
        self._routes = RouteTable(socket.AF_INET6)

    def close(self) -> None:
        """Close the sockets."""
        self._netlink.close()
        self._routes.close()

    def configure(
        self,
        pods: IPv4Network,
        uplink: Uplink | None,
        own: IPv4Address,
        routes: Iterable[Route],
        tunnels: Iterable[int],
    ) -> None:
        """Make addresses, settings and routes right.

        Args:
            pods: this node's range.
            uplink: the interface to the neighbours.
            own: this node's address there.
            routes: those of IPv4.
            tunnels: the indexes of the tunnels' links.

        Raises:
            OSError: when the kernel refuses something, or has no IPv6.
        """
        gateway = self._family.address(gateway_of(pods).ip)
        _set(BRIDGE, disable_ipv6=0, accept_dad=0)
        if uplink is not None:
            # With forwarding on, router advertisements are ignored unless accept_ra is 2.
            accept_ra = (_SETTINGS / uplink.name / "accept_ra").read_text(encoding="ascii").strip()
            _set(uplink.name, disable_ipv6=0, **({"accept_ra": 2} if accept_ra == "1" else {}))
            self._netlink.run(_address(uplink.index, link_local_address(own), 64))
        _set("all", forwarding=1)
        length = self._family.network(pods).prefixlen
        if gateway is not None:
            self._netlink.run(_address(socket.if_nametoindex(BRIDGE), gateway, length))
            for tunnel in tunnels:
                _set(socket.if_indextoname(tunnel), disable_ipv6=0)
                self._netlink.run(_address(tunnel, gateway, 128))
        self._routes.sync(
            [ipv6_route for route in routes if (ipv6_route := translated(route, self._family)) is not None]
        )

    def hold(
        self, addresses: frozenset[IPv6Address], pool: Sequence[IPv6Network], uplink: Uplink | None
    ) -> frozenset[IPv6Address]:
        """Answer for exactly these addresses of the load balancers' pool; returns those that are new here.

        Unlike ARP, neighbour discovery answers only on the interface that has the address. So each goes on the
        interface of its network, or else on the uplink.

        Raises:
            OSError: when the kernel refuses.
        """
        request = Request("listing addresses", RTM_GETADDR, message(ifaddrmsg, {"family": socket.AF_INET6}))
        entries = [read(ifaddrmsg, data) for data in self._netlink.dump(request)]
        present = {IPv6Interface((e.get_attr("IFA_ADDRESS"), e["prefixlen"])): e["index"] for e in entries}
        held = {
            a.ip: i for a, i in present.items() if a.network.prefixlen == 128 and any(a.ip in part for part in pool)
        }
        for address in held.keys() - addresses:
            fields = {"family": socket.AF_INET6, "prefixlen": 128, "index": held[address]}
            removal = message(ifaddrmsg, fields, [("IFA_LOCAL", str(address))])
            self._netlink.run(Request(f"removing the address {address}", RTM_DELADDR, removal))
        for address in addresses:
            index = next((i for own, i in present.items() if address in own.network), uplink.index if uplink else 0)
            self._netlink.run(_address(index, address, 128, _LIFETIMES))
            arp.advertise(socket.if_indextoname(index), address)
        return addresses.difference(held)

    def wire(self, pods: IPv4Network, address: IPv4Address, namespace: int) -> None:
        """Give the pod with that address its second one.

        Raises:
            OSError: when the kernel refuses.
        """
        own, gateway = self._family.address(address), self._family.address(gateway_of(pods).ip)
        if own is None or gateway is None:
            return

        def inside() -> None:
            # Pods are behind the gateway for each other, also when it says that there is a shorter way: the answers of
            # Services must pass it.
            _set(POD_INTERFACE, disable_ipv6=0, accept_redirects=0, accept_ra=0, accept_dad=0)
            index = socket.if_nametoindex(POD_INTERFACE)
            with Netlink() as netlink:
                netlink.run(
                    _address(index, own, 128),
                    _route(index, IPv6Network((gateway, 128)), None),
                    _route(index, IPv6Network("::/0"), gateway),
                )

        in_namespace(namespace, inside)


def _set(interface: str, **settings: int) -> None:
    for name, value in settings.items():
        path = _SETTINGS / interface / name
        if path.read_text(encoding="ascii").strip() != str(value):
            path.write_text(str(value), encoding="ascii")


def _address(index: int, address: IPv6Address, length: int, *more: tuple[str, Any]) -> Request:
    fields = {"family": socket.AF_INET6, "prefixlen": length, "index": index, "scope": 0, "flags": _IFA_F_NODAD}
    attributes = [("IFA_LOCAL", str(address)), ("IFA_ADDRESS", str(address)), *more]
    return Request(f"adding the address {address}", RTM_NEWADDR, message(ifaddrmsg, fields, attributes), REPLACE)


def _route(index: int, destination: IPv6Network, gateway: IPv6Address | None) -> Request:
    fields = {
        "family": socket.AF_INET6,
        "dst_len": destination.prefixlen,
        "table": 254,
        "proto": 4,
        "scope": 0,
        "type": 1,
    }
    attributes: list[tuple[str, str | int]] = [("RTA_OIF", index), ("RTA_DST", str(destination.network_address))]
    if gateway is not None:
        attributes.append(("RTA_GATEWAY", str(gateway)))
    return Request("routing the pod's IPv6", RTM_NEWROUTE, message(rtmsg, fields, attributes), REPLACE)
