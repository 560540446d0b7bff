"""Deletes conntrack entries that would keep clients on an endpoint that is gone.

The kernel translates a known flow as it did its first packet, regardless of the current rules. TCP connections end by
themselves, but a UDP client that keeps its source port would never reach another endpoint.

The API's connections are the exception among those of TCP. A watch sends nothing, so on a master without power it
would wait until TCP keepalive gives up, which takes minutes, or for ever. Kubernetes' clients notice by HTTP/2 pings,
which our API does not speak. So the connections to a master that has left the Service are ended (`_provoke_reset`).
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import NamedTuple, Protocol

from typing_extensions import override

from kybern.api.records.nodes.machines import API_SERVICE
from node.network.ipam import Address
from node.network.linux.links import Links
from node.network.linux.netlink import Netlink, NetlinkError
from node.proxy.model import PortRoute, Target

log = logging.getLogger(__name__)

# linux/netfilter/nfnetlink.h and nfnetlink_conntrack.h.
_NETLINK_NETFILTER = 12
_GET = 0x0101
_DELETE = 0x0102
_REQUEST = 0x1
_ACK = 0x4
_DUMP = 0x300
_TUPLE_ORIGINAL = 1
_TUPLE_REPLY = 2
_PROTOCOL_INFO = 4
_ZONE = 18
_FILTER = 25
_TUPLE_IP = 1
_TUPLE_PROTOCOL = 2
_IP_SOURCE = 1
_IP_DESTINATION = 2
_PROTOCOL_NUMBER = 1
_PROTOCOL_SOURCE_PORT = 2
_PROTOCOL_DESTINATION_PORT = 3
_FILTER_ORIGINAL_FLAGS = 1
_FILTER_REPLY_FLAGS = 2
_FILTER_BY_DESTINATION = 1 << 1
_FILTER_BY_PROTOCOL = 1 << 3
_INFO_TCP = 1
_TCP_STATE = 1
_ESTABLISHED = b"\x03"
_NESTED = 0x8000
_TYPE_MASK = 0x3FFF
_HEADER = struct.Struct("=IHHII")
_ATTRIBUTE = struct.Struct("=HH")
_TCP_SYN_ACK = 0x12


class Flow(NamedTuple):
    """A tracked flow: its destination, its endpoint and its client. `original` identifies it in the kernel."""

    destination: Target
    endpoint: Target
    original: bytes
    client: Target
    # Whether it is an established TCP connection whose source is translated.
    is_passed_on: bool = False


@dataclass
class ExpectedFlows:
    """The valid endpoints of the UDP ports of changed Services, and of the API."""

    addresses: dict[Target, set[Target]] = field(default_factory=dict)
    node_ports: dict[int, set[Target]] = field(default_factory=dict)
    # The masters behind each TCP port of the API's Service, if that has changed.
    masters: dict[Target, set[Target]] = field(default_factory=dict)

    def add(self, route: PortRoute, *, gone: bool = False) -> None:
        """Note a route of a Service; one that is gone leads nowhere.

        An endpoint that ends keeps the clients that it has for as long as it serves, as with TCP.
        """
        # Without any master in the Service, the connections that there are may be the only ones that work.
        if _is_api(route) and route.internal and not gone:
            self.masters |= {Target(address, route.port): set(route.internal) for address in route.cluster_ips}
        if not route.carries_udp:
            return
        inside = set() if gone else {*route.internal, *route.terminating}
        outside = set() if gone else {*route.external, *route.endpoints, *route.terminating}
        for address in route.cluster_ips:
            self.addresses.setdefault(Target(address, route.port), set()).update(inside)
        for address in (*route.external_ips, *route.ingress_ips):
            self.addresses.setdefault(Target(address, route.port), set()).update(outside)
        if route.node_port:
            self.node_ports.setdefault(route.node_port, set()).update(outside)

    def is_stale(self, flow: Flow, own: Callable[[Address], bool]) -> bool:
        """Whether the flow leads where it should not any more. `own` tells the addresses of this host."""
        allowed = self.addresses.get(flow.destination)
        if allowed is None and (on_all_ports := self.addresses.get(Target(flow.destination.address, 0))) is not None:
            return Target(flow.endpoint.address, 0) not in on_all_ports
        if allowed is None and own(flow.destination.address):
            allowed = self.node_ports.get(flow.destination.port)
        return allowed is not None and flow.endpoint not in allowed

    def __bool__(self) -> bool:
        return bool(self.addresses or self.node_ports or self.masters)


def has_lasting_flows(route: PortRoute) -> bool:
    """Whether a route's flows would stay with an endpoint that is gone."""
    return route.carries_udp or _is_api(route)


def _is_api(route: PortRoute) -> bool:
    return route.service == API_SERVICE and route.protocol == "tcp"


class Conntrack(Protocol):
    """The connection tracking of this host."""

    async def clear_stale(self, expected: ExpectedFlows) -> int:
        """Forget the flows that lead elsewhere than expected; returns how many those were.

        Raises:
            OSError: when the kernel refuses.
        """
        ...


class NoConntrack(Conntrack):
    """Implements `Conntrack` for addresses whose flows are left to end by themselves."""

    @override
    async def clear_stale(self, _: ExpectedFlows) -> int:
        return 0


class KernelConntrack(Conntrack):
    """Implements `Conntrack` over netlink, without a process per flow."""

    @override
    async def clear_stale(self, expected: ExpectedFlows) -> int:
        if not expected:
            return 0
        return await asyncio.to_thread(_clear_stale, expected)


def passed_on() -> list[Flow]:
    """The established TCP connections whose source this host translates. Blocks.

    Raises:
        OSError: when the kernel refuses.
    """
    with Netlink(_NETLINK_NETFILTER) as netlink:
        return [flow for flow in _flows(netlink, socket.IPPROTO_TCP) if flow.is_passed_on]


def _clear_stale(expected: ExpectedFlows) -> int:
    with Netlink(_NETLINK_NETFILTER) as netlink:
        forgotten = _forget_udp_flows(netlink, expected) if expected.addresses or expected.node_ports else 0
        return forgotten + sum(_end_connections(netlink, *entry) for entry in expected.masters.items())


def _forget_udp_flows(netlink: Netlink, expected: ExpectedFlows) -> int:
    links = Links()
    try:
        own = links.own_addresses()
    finally:
        links.close()
    stale = [flow for flow in _flows(netlink, socket.IPPROTO_UDP) if expected.is_stale(flow, own.__contains__)]
    for flow in stale:
        _delete(netlink, flow)
    if stale:
        log.info("forgot %d UDP flows to endpoints that are gone", len(stale))
    return len(stale)


def _end_connections(netlink: Netlink, service: Target, masters: set[Target]) -> int:
    flows = _flows(netlink, socket.IPPROTO_TCP, service.address)
    stale = [flow for flow in flows if flow.destination == service and flow.endpoint not in masters]
    if not stale:
        return 0
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        for flow in stale:
            _delete(netlink, flow)
            _provoke_reset(raw, service, flow.client)
    log.info("ended %d connections to masters that have left the API's Service", len(stale))
    return len(stale)


def _provoke_reset(raw: socket.socket, service: Target, client: Target) -> None:
    """End a connection whose conntrack entry was just deleted, without entering the network of its pod.

    A client accepts a reset only with the right sequence number, which this host does not know. But it answers any SYN
    with an ACK that has the number (RFC 5961). That ACK begins a new flow, which leads to a master that is up, and
    this master resets the connection because it does not know it. The packet is a SYN-ACK because conntrack makes no
    entry for a stray one. With an entry, the client's ACK would count as a reply, and would not be translated.
    """
    addresses = service.address.packed + client.address.packed
    segment = struct.pack("!HHIIBBH", service.port, client.port, 0, 0, 5 << 4, _TCP_SYN_ACK, 0)
    checksum = _checksum(addresses + struct.pack("!HH", socket.IPPROTO_TCP, 20) + segment)
    # The kernel fills in the length, the id and the checksum of the IP header.
    header = struct.pack("!BBHHHBBH", 0x45, 0, 0, 0, 0, 64, socket.IPPROTO_TCP, 0) + addresses
    try:
        raw.sendto(header + segment + struct.pack("!HH", checksum, 0), (str(client.address), 0))
    except OSError as error:
        # Its pod may be gone. If not, the connection ends with the next packet that the client sends.
        log.info("the API's client %s cannot be told that its master is gone: %s", client, error)


def _checksum(data: bytes) -> int:
    """The Internet checksum (RFC 1071) of an even number of bytes."""
    return -int.from_bytes(data) % 0xFFFF


def _flows(netlink: Netlink, protocol: int, destination: Address | None = None) -> Iterator[Flow]:
    """The tracked IPv4 flows of a protocol. Those to other addresses than `destination` may be left out."""

    def encode(sequence: int) -> bytes:
        original, by = _nested(_TUPLE_PROTOCOL, _attribute(_PROTOCOL_NUMBER, bytes([protocol]))), _FILTER_BY_PROTOCOL
        if destination is not None:
            original += _nested(_TUPLE_IP, _attribute(_IP_DESTINATION, destination.packed))
            by |= _FILTER_BY_DESTINATION
        # Kernels since 5.8 leave out the rest themselves; older ones ignore the filter.
        flags = _attribute(_FILTER_ORIGINAL_FLAGS, struct.pack("=I", by))
        flags += _attribute(_FILTER_REPLY_FLAGS, struct.pack("=I", 0))
        return _message(_GET, _REQUEST | _DUMP, sequence, _nested(_TUPLE_ORIGINAL, original) + _nested(_FILTER, flags))

    for data in netlink.dump_raw("listing flows", encode):
        flow = _parse(data, protocol)
        if flow is not None:
            yield flow


def _parse(data: bytes, protocol: int) -> Flow | None:
    attributes = _attributes(data, _HEADER.size + 4, len(data))
    original, reply = attributes.get(_TUPLE_ORIGINAL), attributes.get(_TUPLE_REPLY)
    if original is None or reply is None:
        return None
    sent, answered = _tuple(original, protocol), _tuple(reply, protocol)
    if sent is None or answered is None:
        return None
    zone = attributes.get(_ZONE)
    identity = _nested(_TUPLE_ORIGINAL, original) + (_attribute(_ZONE, zone) if zone else b"")
    tcp = _attributes(_attributes(attributes.get(_PROTOCOL_INFO, b"")).get(_INFO_TCP, b""))
    is_passed_on = tcp.get(_TCP_STATE) == _ESTABLISHED and answered[1] != sent[0]
    return Flow(sent[1], answered[0], identity, sent[0], is_passed_on)


def _tuple(data: bytes, number: int) -> tuple[Target, Target] | None:
    """Sender and receiver of one direction; None when it is not that protocol over IPv4."""
    parts = _attributes(data, 0, len(data))
    ip = _attributes(parts.get(_TUPLE_IP, b""))
    protocol = _attributes(parts.get(_TUPLE_PROTOCOL, b""))
    if protocol.get(_PROTOCOL_NUMBER, b"\0")[0] != number:
        return None
    source, destination = ip.get(_IP_SOURCE), ip.get(_IP_DESTINATION)
    if source is None or destination is None:
        return None
    (source_port,) = struct.unpack("!H", protocol[_PROTOCOL_SOURCE_PORT])
    (destination_port,) = struct.unpack("!H", protocol[_PROTOCOL_DESTINATION_PORT])
    return Target(IPv4Address(source), source_port), Target(IPv4Address(destination), destination_port)


def _delete(netlink: Netlink, flow: Flow) -> None:
    try:
        netlink.run_raw("forgetting a flow", lambda n: _message(_DELETE, _REQUEST | _ACK, n, flow.original))
    except NetlinkError as error:
        # The flow may have ended by itself meanwhile.
        if error.errno != errno.ENOENT:
            raise


def _message(kind: int, flags: int, sequence: int, attributes: bytes) -> bytes:
    body = struct.pack("=BBH", socket.AF_INET, 0, 0) + attributes
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, sequence, 0) + body


def _attribute(kind: int, value: bytes) -> bytes:
    length = _ATTRIBUTE.size + len(value)
    return _ATTRIBUTE.pack(length, kind) + value + b"\0" * (-length % 4)


def _nested(kind: int, value: bytes) -> bytes:
    return _attribute(kind | _NESTED, value)


def _attributes(data: bytes, offset: int = 0, end: int | None = None) -> Mapping[int, bytes]:
    end = len(data) if end is None else end
    attributes: dict[int, bytes] = {}
    while offset + _ATTRIBUTE.size <= end:
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        if length < _ATTRIBUTE.size:
            break
        attributes[kind & _TYPE_MASK] = data[offset + _ATTRIBUTE.size : offset + length]
        offset += (length + 3) & ~3
    return attributes
