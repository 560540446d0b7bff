"""The tunnel to nodes that no route leads to: VXLAN (RFC 7348), one link for all of them.

Learning is off. A node's tunnel MAC address is derived from its range, so the Node objects are enough to fill the
neighbour and forwarding tables.
"""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from pyroute2.netlink.rtnl import (
    RTM_DELLINK,
    RTM_DELNEIGH,
    RTM_GETLINK,
    RTM_GETNEIGH,
    RTM_NEWADDR,
    RTM_NEWLINK,
    RTM_NEWNEIGH,
)
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
from pyroute2.netlink.rtnl.ndmsg import NTF_SELF, NUD_PERMANENT, ndmsg

from kybern.config.rules.dualstack import Ipv6Ranges
from node.network.ipam import gateway_of, link_local_address, mac_of
from node.network.linux.netlink import EXCLUSIVE, REPLACE, Netlink, NetlinkError, Request, message, read
from node.network.overlay.peers import Peer

log = logging.getLogger(__name__)

VXLAN = "kyb-vxlan"
# The network's number in every packet; another program's on the same port have others.
VNI = 75
# Outer IP header, UDP, VXLAN, and the inner Ethernet header.
OVERHEAD = 20 + 8 + 8 + 14

_UP = {"flags": 1, "change": 1}

# A neighbour or forwarding entry: family, key and value.
_Entry = tuple[int, str, str]


class Vxlan:
    """One link for all peers; not thread-safe."""

    def __init__(self, address: IPv4Address, port: int, ipv6: Ipv6Ranges | None = None) -> None:
        """`address` is this host's, `port` the UDP port of all nodes."""
        self._ipv6 = ipv6
        self._address = address
        self._port = port
        self._netlink = Netlink()

    def close(self) -> None:
        """Close the socket; the tunnel stays."""
        self._netlink.close()

    def connect(self, pods: IPv4Network, peers: Collection[Peer], mtu: int) -> int:
        """Make the link and its tables right; returns the link's index.

        Args:
            pods: this node's range.
            peers: the nodes at the other end.
            mtu: the largest packet that it takes.

        Raises:
            NetlinkError: when the kernel refuses.
        """
        gateway = gateway_of(pods).ip
        index = self._ensure_link(pods, gateway, mtu)
        desired = {entry for peer in peers for entry in _entries(peer, self._ipv6)}
        present = self._entries_of(index)
        self._netlink.run(
            *(_change(RTM_DELNEIGH, index, entry) for entry in present - desired),
            *(_change(RTM_NEWNEIGH, index, entry) for entry in sorted(desired - present)),
        )
        return index

    def reached(self) -> frozenset[IPv4Address]:
        """The addresses of the nodes that the tunnel leads to, as the kernel has them."""
        link = self._link()
        if link is None:
            return frozenset()
        return frozenset(IPv4Address(d) for family, _, d in self._entries_of(link["index"]) if family == _FORWARDING)

    def remove(self) -> None:
        """Remove the tunnel, if it exists."""
        self._netlink.run(
            Request(
                f"removing {VXLAN}",
                RTM_DELLINK,
                message(ifinfmsg, {}, [("IFLA_IFNAME", VXLAN)]),
                ignore=frozenset({errno.ENODEV}),
            )
        )

    def _ensure_link(self, pods: IPv4Network, gateway: IPv4Address, mtu: int) -> int:
        link = self._link()
        hardware = mac_of(pods.network_address)
        if link is not None and not self._is_current(link, hardware):
            # The kernel changes neither address nor port of a link that exists.
            self.remove()
            link = None
        if link is None:
            data = [
                ("IFLA_VXLAN_ID", VNI),
                ("IFLA_VXLAN_LOCAL", str(self._address)),
                ("IFLA_VXLAN_PORT", self._port),
                ("IFLA_VXLAN_LEARNING", 0),
            ]
            info = {"attrs": [("IFLA_INFO_KIND", "vxlan"), ("IFLA_INFO_DATA", {"attrs": data})]}
            attributes = [("IFLA_IFNAME", VXLAN), ("IFLA_MTU", mtu), ("IFLA_ADDRESS", hardware)]
            link_message = message(ifinfmsg, {}, [*attributes, ("IFLA_LINKINFO", info)])
            self._netlink.run(Request(f"making {VXLAN}", RTM_NEWLINK, link_message, EXCLUSIVE))
            log.info("tunnel to other nodes: VXLAN on UDP port %d, MTU %d", self._port, mtu)
        index = socket.if_nametoindex(VXLAN)
        # By itself: if the port is taken, a link that came and went would cause an event, and with it the next attempt.
        if link is None or link.get_attr("IFLA_MTU") != mtu or not link["flags"] & 1:
            changed = message(ifinfmsg, {"index": index, **_UP}, [("IFLA_MTU", mtu)])
            self._netlink.run(Request(f"raising {VXLAN} on UDP port {self._port}", RTM_NEWLINK, changed))
        # What this host itself sends into the tunnel comes from here, and the answer finds its way back.
        self._netlink.run(_address(index, IPv4Interface(gateway)))
        return index

    def _link(self) -> ifinfmsg | None:
        request = Request(f"reading {VXLAN}", RTM_GETLINK, message(ifinfmsg, {}, [("IFLA_IFNAME", VXLAN)]))
        try:
            return read(ifinfmsg, self._netlink.get(request))
        except NetlinkError as error:
            if error.errno == errno.ENODEV:
                return None
            raise

    def _is_current(self, link: ifinfmsg, hardware: str) -> bool:
        info = link.get_attr("IFLA_LINKINFO")
        data = info and info.get_attr("IFLA_INFO_DATA")
        if not data:
            return False
        actual = [data.get_attr(name) for name in ("IFLA_VXLAN_ID", "IFLA_VXLAN_LOCAL", "IFLA_VXLAN_PORT")]
        return [link.get_attr("IFLA_ADDRESS"), *actual] == [hardware, VNI, str(self._address), self._port]

    def _entries_of(self, index: int) -> set[_Entry]:
        entries = set()
        for family in (_NEIGHBOURS, _NEIGHBOURS6, _FORWARDING):
            request = Request("listing neighbours", RTM_GETNEIGH, message(ndmsg, {"family": family, "ifindex": index}))
            for data in self._netlink.dump(request):
                entry = read(ndmsg, data)
                address, hardware = entry.get_attr("NDA_DST"), entry.get_attr("NDA_LLADDR")
                if entry["ifindex"] == index and entry["state"] & NUD_PERMANENT and address and hardware:
                    key = (address, hardware) if family != _FORWARDING else (hardware, address)
                    entries.add((family, *key))
        return entries


_NEIGHBOURS = int(socket.AF_INET)
_NEIGHBOURS6 = int(socket.AF_INET6)
_FORWARDING = 7  # AF_BRIDGE


def _entries(peer: Peer, ipv6: Ipv6Ranges | None) -> Iterable[_Entry]:
    hardware = mac_of(peer.pods.network_address)
    yield _NEIGHBOURS, str(gateway_of(peer.pods).ip), hardware
    yield _FORWARDING, hardware, str(peer.address)
    if ipv6 is not None:
        yield _NEIGHBOURS6, str(link_local_address(gateway_of(peer.pods).ip)), hardware


def _change(kind: int, index: int, entry: _Entry) -> Request:
    family, key, value = entry
    address, hardware = (key, value) if family != _FORWARDING else (value, key)
    fields = {
        "family": family,
        "ifindex": index,
        "state": NUD_PERMANENT,
        "flags": 0 if family != _FORWARDING else NTF_SELF,
    }
    adding = kind == RTM_NEWNEIGH
    return Request(
        f"{'adding' if adding else 'removing'} the way to {address} by {VXLAN}",
        kind,
        message(ndmsg, fields, [("NDA_DST", address), ("NDA_LLADDR", hardware)]),
        REPLACE if adding else 0,
        frozenset() if adding else frozenset({errno.ENOENT}),
    )


def _address(index: int, interface: IPv4Interface) -> Request:
    fields = {"family": socket.AF_INET, "prefixlen": 32, "index": index, "scope": 0}
    attributes = [("IFA_LOCAL", str(interface.ip)), ("IFA_ADDRESS", str(interface.ip))]
    return Request(f"adding the address {interface}", RTM_NEWADDR, message(ifaddrmsg, fields, attributes), REPLACE)
