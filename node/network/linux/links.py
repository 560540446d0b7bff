"""Creates and reads the node's bridge and the veth pairs of its pods.

A pod's host-side interface carries the sandbox and the address in its alias, so the kernel's list of interfaces is all
the memory that the pod network has. Pods have a /32 and reach everything, their neighbours on the bridge included,
through the gateway: the answer of a pod to another pod of its node passes the node's IP layer like every other packet,
and the connection tracking that undoes a service's address translation sees it, with or without
bridge-nf-call-iptables.
"""

from __future__ import annotations

import errno
import hashlib
import secrets
import socket
import struct
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface

from pyroute2.netlink.rtnl import (
    RTM_DELADDR,
    RTM_DELLINK,
    RTM_GETADDR,
    RTM_GETLINK,
    RTM_GETNSID,
    RTM_NEWADDR,
    RTM_NEWLINK,
    RTM_NEWROUTE,
    RTM_SETLINK,
)
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
from pyroute2.netlink.rtnl.nsidmsg import nsidmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from node.network.ipam import mac_of
from node.network.linux.netlink import (
    CREATE,
    EXCLUSIVE,
    REPLACE,
    Attributes,
    Netlink,
    NetlinkError,
    Request,
    in_namespace,
    message,
    raw_attributes,
    read,
)

BRIDGE = "kyb0"
# Host-side interfaces: the prefix and twelve hexadecimal digits fill the fifteen characters that a name may have.
PORT_PREFIX = "kyv"
POD_INTERFACE = "eth0"

_ALIAS = "kybern"
_UP = {"flags": 1, "change": 1}
_LOOPBACK = 1
_MAIN_TABLE = 254
_SCOPE_GLOBAL = 0
_SCOPE_LINK = 253
_SCOPE_HOST = 254
_UNICAST = 1
_KERNEL = 2
_STATIC = 4
# A dump of links without the statistics (RTEXT_FILTER_SKIP_STATS).
_SKIP_STATISTICS = ("IFLA_EXT_MASK", 8)
# From linux/if_link.h; the size of struct ifinfomsg, and the offset of its flags in a message.
_IFLA_ADDRESS = 1
_IFLA_IFNAME = 3
_IFLA_MTU = 4
_IFLA_MASTER = 10
_IFLA_IFALIAS = 20
_IFLA_LINK = 5
_IFLA_LINK_NETNSID = 37
# linux/net_namespace.h: the attribute with the id, after one padded byte.
_NETNSA_NSID = 1
_NSID_HEADER_SIZE = 4
_IFINFO_SIZE = 16
_FLAGS = struct.Struct("=24xI")
_HAIRPIN = (
    "IFLA_LINKINFO",
    {
        "attrs": [
            ("IFLA_INFO_SLAVE_KIND", "bridge"),
            ("IFLA_INFO_SLAVE_DATA", {"attrs": [("IFLA_BRPORT_MODE", 1)]}),
        ]
    },
)


@dataclass(frozen=True)
class Port:
    """A pod's interface on the host; `sandbox` is empty when its wiring was never finished."""

    name: str
    sandbox: str
    address: IPv4Address | None
    master: int
    mtu: int
    # The pod's end: this host's id for its network namespace, and its index there.
    peer_namespace: int | None = None
    peer_index: int = 0
    is_up: bool = True


@dataclass(frozen=True)
class Uplink:
    """The interface that leads to the other nodes."""

    name: str
    index: int
    mtu: int


@dataclass(frozen=True, slots=True)
class LinkState:
    """The fields of an interface that the pod network depends on."""

    name: str
    alias: str
    flags: int
    mac: bytes
    master: int
    mtu: int
    peer_namespace: int | None = None
    peer_index: int = 0


def link_state(data: bytes) -> LinkState:
    """Read a link message. pyroute2 builds an object for each of its forty attributes, too slow for a link per pod."""
    attributes = raw_attributes(data, _IFINFO_SIZE)
    name, alias = (
        attributes.get(key, b"").rstrip(b"\0").decode(errors="replace") for key in (_IFLA_IFNAME, _IFLA_IFALIAS)
    )
    master, mtu = (int.from_bytes(attributes.get(key, b""), sys.byteorder) for key in (_IFLA_MASTER, _IFLA_MTU))
    namespace = attributes.get(_IFLA_LINK_NETNSID)
    peer = None if namespace is None else _signed(namespace), _signed(attributes.get(_IFLA_LINK, b""))
    return LinkState(name, alias, _FLAGS.unpack_from(data)[0], attributes.get(_IFLA_ADDRESS, b""), master, mtu, *peer)


def _signed(value: bytes) -> int:
    return int.from_bytes(value, sys.byteorder, signed=True)


def port_name(sandbox: str) -> str:
    """The host-side interface of a sandbox."""
    return PORT_PREFIX + hashlib.sha256(sandbox.encode()).hexdigest()[:12]


def alias_of(sandbox: str, address: IPv4Address) -> str:
    """What the host-side interface says about its pod."""
    return f"{_ALIAS}:{address}:{sandbox}"


def parse_alias(alias: str) -> tuple[str, IPv4Address] | None:
    """The sandbox and address in an alias; None if it is not ours."""
    mark, _, rest = alias.partition(":")
    address, _, sandbox = rest.partition(":")
    if mark != _ALIAS or not sandbox:
        return None
    try:
        return sandbox, IPv4Address(address)
    except ValueError:
        return None


class Links:
    """Makes and reads links in the network namespace of the thread that makes it; not for use by several threads."""

    def __init__(self) -> None:
        self._netlink = Netlink()

    def close(self) -> None:
        """Close the socket."""
        self._netlink.close()

    # --- the bridge

    def ensure_bridge(self, gateway: IPv4Interface, local: Iterable[IPv4Address], mtu: int) -> int:
        """Make the bridge, or make it right; returns its index.

        `local` are extra addresses that the node answers on, such as the cluster DNS. They get host scope, so they are
        never chosen as a source. An earlier range's address is removed once no pod uses that range.
        """
        mac = mac_of(gateway.ip)
        # A needless write would cause an event, which would trigger another reconciliation.
        if not self._bridge_is_current(mac, mtu):
            self._netlink.run(
                Request(
                    f"making the bridge {BRIDGE}",
                    RTM_NEWLINK,
                    message(
                        ifinfmsg,
                        _UP,
                        [
                            ("IFLA_IFNAME", BRIDGE),
                            ("IFLA_MTU", mtu),
                            # Without an address of its own a bridge takes the lowest of its ports', and changes it
                            # as pods come and go: every pod would lose its gateway for as long as its neighbour entry
                            # lives.
                            ("IFLA_ADDRESS", mac),
                            ("IFLA_LINKINFO", {"attrs": [("IFLA_INFO_KIND", "bridge")]}),
                        ],
                    ),
                    CREATE,
                )
            )
        index = self.index(BRIDGE)
        self._address_bridge(index, gateway, list(local))
        self._adopt(index)
        return index

    def _bridge_is_current(self, mac: str, mtu: int) -> bool:
        index = self._index_or_none(BRIDGE)
        if index is None:
            return False
        request = Request("reading the bridge", RTM_GETLINK, message(ifinfmsg, {"index": index}, [_SKIP_STATISTICS]))
        link = read(ifinfmsg, self._netlink.get(request))
        actual = (link["flags"] & _UP["flags"], link.get_attr("IFLA_ADDRESS"), link.get_attr("IFLA_MTU"))
        return actual == (_UP["flags"], mac, mtu)

    def _address_bridge(self, index: int, gateway: IPv4Interface, local: list[IPv4Address]) -> None:
        desired = {gateway: _SCOPE_GLOBAL} | {IPv4Interface(address): _SCOPE_HOST for address in local}
        present = self.addresses_of(index)
        used = [port.address for port in self.ports() if port.address is not None]
        stale = [a for a in present if a not in desired and not any(pod in a.network for pod in used)]
        self._netlink.run(
            *(self._address(RTM_NEWADDR, index, a, scope) for a, scope in desired.items() if a not in present),
            *(self._address(RTM_DELADDR, index, a, _SCOPE_GLOBAL) for a in stale),
            _bridge_route(index, gateway),
        )

    def _adopt(self, bridge: int) -> None:
        """Put pods' interfaces back that lost their bridge, or were set down."""
        lost = [port.name for port in self.ports() if port.master != bridge or not port.is_up]
        self._netlink.run(*(self._change(name, [("IFLA_MASTER", bridge)]) for name in lost))
        self._netlink.run(*(self._change(name, [_HAIRPIN]) for name in lost))

    # --- pods

    def wire(self, sandbox: str, address: IPv4Address, gateway: IPv4Address, namespace: int, mtu: int) -> None:
        """Connect the network namespace of that file descriptor to the bridge.

        Raises:
            NetlinkError: when the kernel refuses; the host-side interface may be left then (see `unwire`).
        """
        name = port_name(sandbox)
        peer = [
            ("IFLA_IFNAME", POD_INTERFACE),
            ("IFLA_MTU", mtu),
            ("IFLA_ADDRESS", mac_of(address)),
            ("IFLA_NET_NS_FD", namespace),
        ]
        pair = [
            ("IFLA_IFNAME", name),
            ("IFLA_MTU", mtu),
            ("IFLA_MASTER", self.index(BRIDGE)),
            (
                "IFLA_LINKINFO",
                {
                    "attrs": [
                        ("IFLA_INFO_KIND", "veth"),
                        ("IFLA_INFO_DATA", {"attrs": [("VETH_INFO_PEER", {"attrs": peer})]}),
                    ]
                },
            ),
        ]
        self._netlink.run(
            Request(f"making {name} for {sandbox}", RTM_NEWLINK, message(ifinfmsg, _UP, pair), EXCLUSIVE),
            # The alias cannot be given when the link is made.
            self._change(name, [("IFLA_IFALIAS", alias_of(sandbox, address)), _HAIRPIN]),
        )
        self._address_pod(address, gateway, namespace)

    def is_wired(self, sandbox: str, address: IPv4Address, gateway: IPv4Address, namespace: int) -> bool:
        """Whether the sandbox's interface leads into that namespace; completes what a crash left unfinished."""
        if self._index_or_none(port_name(sandbox)) is None:
            return False
        if in_namespace(namespace, hardware_address) != mac_of(address):
            return False
        self._address_pod(address, gateway, namespace)
        return True

    def resize(self, port: Port, mtu: int) -> None:
        """Change the MTU of the host's end of a pod's link (see `resize_inside`)."""
        self._netlink.run(self._change(port.name, [("IFLA_MTU", mtu)]))

    def namespace_id(self, namespace: int) -> int:
        """This host's id for the network namespace of that file descriptor; -1 when no link leads there."""
        query = message(nsidmsg, {}, [("NETNSA_FD", namespace)])
        answer = self._netlink.get(Request("identifying a namespace", RTM_GETNSID, query))
        return _signed(raw_attributes(answer, _NSID_HEADER_SIZE)[_NETNSA_NSID])

    def unwire(self, sandbox: str) -> None:
        """Remove the sandbox's veth pair, if it has one."""
        self.remove(port_name(sandbox))

    def unwire_together(self, sandboxes: Iterable[str]) -> None:
        """As `unwire` for each. The kernel waits tens of milliseconds for each deletion, but once for a group."""
        # A new one each time, so that no other interface is in it, even after a crash between the two steps.
        group = ("IFLA_GROUP", (1 << 30) + secrets.randbelow(1 << 30))
        missing = frozenset({errno.ENODEV})
        for name in map(port_name, sandboxes):
            marked = message(ifinfmsg, {}, [("IFLA_IFNAME", name), group])
            self._netlink.run(Request(f"grouping {name}", RTM_SETLINK, marked, ignore=missing))
        self._netlink.run(Request("removing pods' links", RTM_DELLINK, message(ifinfmsg, {}, [group]), ignore=missing))

    def ports(self) -> list[Port]:
        """The host-side interfaces of all pods."""
        ports = []
        for data in self._netlink.dump(
            Request("listing links", RTM_GETLINK, message(ifinfmsg, {}, [_SKIP_STATISTICS]))
        ):
            link = link_state(data)
            if link.name.startswith(PORT_PREFIX):
                sandbox, address = parse_alias(link.alias) or ("", None)
                peer, is_up = (link.peer_namespace, link.peer_index), bool(link.flags & _UP["flags"])
                ports.append(Port(link.name, sandbox, address, link.master, link.mtu, *peer, is_up))
        return ports

    def _address_pod(self, address: IPv4Address, gateway: IPv4Address, namespace: int) -> None:
        def open_inside() -> tuple[Netlink, int]:
            return Netlink(), socket.if_nametoindex(POD_INTERFACE)

        inside, index = in_namespace(namespace, open_inside)
        with inside:
            inside.run(
                Request("raising lo", RTM_NEWLINK, message(ifinfmsg, {"index": _LOOPBACK, **_UP})),
                Request(f"raising {POD_INTERFACE}", RTM_NEWLINK, message(ifinfmsg, {"index": index, **_UP})),
                self._address(RTM_NEWADDR, index, IPv4Interface(address), _SCOPE_GLOBAL),
                _route(index, gateway, None),
                _route(index, None, gateway),
            )

    # --- any link

    def remove(self, name: str) -> None:
        """Delete a link, if it exists."""
        request = Request(
            f"removing {name}",
            RTM_DELLINK,
            message(ifinfmsg, {}, [("IFLA_IFNAME", name)]),
            ignore=frozenset({errno.ENODEV}),
        )
        self._netlink.run(request)

    def index(self, name: str) -> int:
        """The index of a link.

        Raises:
            NetlinkError: when there is no such link.
        """
        index = self._index_or_none(name)
        if index is None:
            raise NetlinkError(errno.ENODEV, f"looking for {name}")
        return index

    def addresses_of(self, index: int) -> list[IPv4Interface]:
        """The IPv4 addresses of a link."""
        return [interface for i, interface in self._addresses() if i == index]

    def own_addresses(self) -> set[IPv4Address]:
        """The IPv4 addresses of all links."""
        return {interface.ip for _, interface in self._addresses()}

    def towards(self, address: IPv4Address, own: IPv4Address) -> str | None:
        """The name of the link whose neighbours ask for the address: of its network, or else the one with `own`."""
        present = [(i, a) for i, a in self._addresses() if i not in (_LOOPBACK, self._index_or_none(BRIDGE))]
        indexes = [i for i, a in present if address in a.network] or [i for i, a in present if a.ip == own]
        return socket.if_indextoname(indexes[0]) if indexes else None

    def uplink(self, address: IPv4Address) -> Uplink | None:
        """The interface that has the node's address; None when none but the loopback interface has it."""
        links = (i for i, interface in self._addresses() if interface.ip == address and i != _LOOPBACK)
        index = next(links, None)
        if index is None:
            return None
        request = Request("reading the uplink", RTM_GETLINK, message(ifinfmsg, {"index": index}, [_SKIP_STATISTICS]))
        link = read(ifinfmsg, self._netlink.get(request))
        return Uplink(link.get_attr("IFLA_IFNAME"), index, link.get_attr("IFLA_MTU"))

    def _addresses(self) -> list[tuple[int, IPv4Interface]]:
        request = Request("listing addresses", RTM_GETADDR, message(ifaddrmsg, {"family": socket.AF_INET}))
        addresses = []
        for data in self._netlink.dump(request):
            entry = read(ifaddrmsg, data)
            addresses.append((entry["index"], IPv4Interface((entry.get_attr("IFA_LOCAL"), entry["prefixlen"]))))
        return addresses

    def _index_or_none(self, name: str) -> int | None:
        try:
            return socket.if_nametoindex(name)
        except OSError:
            return None

    def _change(self, name: str, attributes: Attributes) -> Request:
        return Request(f"changing {name}", RTM_NEWLINK, message(ifinfmsg, _UP, [("IFLA_IFNAME", name), *attributes]))

    def _address(self, kind: int, index: int, interface: IPv4Interface, scope: int) -> Request:
        fields = {"family": socket.AF_INET, "prefixlen": interface.network.prefixlen, "index": index, "scope": scope}
        attributes = [("IFA_LOCAL", str(interface.ip)), ("IFA_ADDRESS", str(interface.ip))]
        adding = kind == RTM_NEWADDR
        return Request(
            f"{'adding' if adding else 'removing'} the address {interface}",
            kind,
            message(ifaddrmsg, fields, attributes),
            REPLACE if adding else 0,
            frozenset() if adding else frozenset({errno.EADDRNOTAVAIL}),
        )


def _route(index: int, destination: IPv4Address | None, gateway: IPv4Address | None) -> Request:
    """A pod's route: the gateway is on the link, everything else is behind it."""
    fields = {
        "family": socket.AF_INET,
        "dst_len": 0 if destination is None else 32,
        "table": _MAIN_TABLE,
        "proto": _STATIC,
        "scope": _SCOPE_GLOBAL if gateway is not None else _SCOPE_LINK,
        "type": _UNICAST,
    }
    attributes: list[tuple[str, str | int]] = [("RTA_OIF", index)]
    if destination is not None:
        attributes.append(("RTA_DST", str(destination)))
    if gateway is not None:
        attributes.append(("RTA_GATEWAY", str(gateway)))
    return Request("routing the pod", RTM_NEWROUTE, message(rtmsg, fields, attributes), REPLACE)


def resize_inside(index: int, mtu: int) -> None:
    """Change the MTU of a link of the pod whose namespace the calling thread is in."""
    change = message(ifinfmsg, {"index": index}, [("IFLA_MTU", mtu)])
    with Netlink() as inside:
        inside.run(Request(f"changing the MTU of {POD_INTERFACE}", RTM_NEWLINK, change))


def hardware_address() -> str:
    """The pod's hardware address, in the calling thread's namespace; empty when it has no interface."""
    named = [("IFLA_IFNAME", POD_INTERFACE)]
    with Netlink() as inside:
        try:
            data = inside.get(Request(f"reading {POD_INTERFACE}", RTM_GETLINK, message(ifinfmsg, {}, named)))
        except NetlinkError as error:
            if error.errno == errno.ENODEV:
                return ""
            raise
    address: str = read(ifinfmsg, data).get_attr("IFLA_ADDRESS") or ""
    return address


def _bridge_route(index: int, gateway: IPv4Interface) -> Request:
    """The kernel makes this route with the bridge's address, but not again once something has deleted it."""
    fields = {"family": socket.AF_INET, "dst_len": gateway.network.prefixlen, "table": _MAIN_TABLE, "type": _UNICAST}
    attributes = [("RTA_DST", str(gateway.network[0])), ("RTA_OIF", index), ("RTA_PREFSRC", str(gateway.ip))]
    route = message(rtmsg, fields | {"proto": _KERNEL, "scope": _SCOPE_LINK}, attributes)
    return Request("routing to the node's pods", RTM_NEWROUTE, route, EXCLUSIVE, frozenset({errno.EEXIST}))
