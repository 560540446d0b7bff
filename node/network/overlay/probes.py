"""The packets with which two agents test a path, and the sockets that carry them.

A probe is a UDP packet between the first addresses of two nodes' ranges, which no pod has. So the network treats it as
pod traffic. It is sent on a given link and read as it arrives, so a path can be tried while the routes lead elsewhere.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import hmac
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from node.network.overlay.paths import Kind, Path

PORT = 33475
# As in RFC 5082: a packet that still has this TTL was forwarded by no node, so it is not from a pod elsewhere.
_TTL = 255
_VERSION = 1
_DONT_FRAGMENT = 0x4000
_ETH_P_IP = 0x0800
_IP = struct.Struct("!BBHHHBBH4s4s")
_UDP = struct.Struct("!HHHH")
_BODY = struct.Struct("!B??4s4sB4sB4sH8s")
_HEADER_BYTES = _IP.size + _UDP.size
_TAG_BYTES = 16
_SMALLEST = _HEADER_BYTES + _BODY.size + _TAG_BYTES
# asm/socket.h and linux/in.h
_SO_ATTACH_FILTER = 26
_SO_SNDBUFFORCE = 32
_SO_RCVBUFFORCE = 33
_IP_PKTINFO = 8
_IP_MTU_DISCOVER = 10
_IP_PMTUDISC_PROBE = 3
_BUFFER_BYTES = 4 << 20
# A flood must leave the event loop time for other work.
_MAX_READS = 256


@dataclass(frozen=True, slots=True)
class Probe:
    """A question or its answer. Nodes are named by the first addresses of their ranges."""

    origin: IPv4Address
    target: IPv4Address
    path: Path
    # The size of the question's packet, or 0 for a small one, and its round's random number.
    size: int
    nonce: bytes
    answer: bool = False
    # The path that the sender has chosen for the pair, if it is the one to choose.
    choice: Path | None = None
    # Whether the sender uses the target as a relay.
    relaying: bool = False

    def encode(self, secret: bytes) -> bytes:
        """The UDP payload, signed with the secret that only the two nodes have."""
        ends, paths = (self.origin.packed, self.target.packed), (*_packed(self.path), *_packed(self.choice))
        body = _BODY.pack(_VERSION, self.answer, self.relaying, *ends, *paths, self.size, self.nonce)
        return body + _tag(secret, body) + bytes(0 if self.answer else max(0, self.size - _SMALLEST))


def decode(payload: bytes) -> Probe | None:
    """What a payload claims, if it is a whole probe; see `is_signed`."""
    try:
        version, answer, relaying, origin, target, kind, via, choice, by, size, nonce = _BODY.unpack_from(payload)
        path, chosen = _unpacked(kind, via), _unpacked(choice, by) if choice else None
    except (struct.error, ValueError):
        return None
    if version != _VERSION or (not answer and len(payload) + _HEADER_BYTES < size):
        return None
    return Probe(IPv4Address(origin), IPv4Address(target), path, size, nonce, answer, chosen, relaying)


def is_signed(payload: bytes, secret: bytes) -> bool:
    """Whether somebody who has the secret has made the probe."""
    return hmac.compare_digest(payload[_BODY.size : _BODY.size + _TAG_BYTES], _tag(secret, payload[: _BODY.size]))


def _tag(secret: bytes, body: bytes) -> bytes:
    return hmac.digest(secret, body, "sha256")[:_TAG_BYTES]


def _packed(path: Path | None) -> tuple[int, bytes]:
    return (0, b"") if path is None else (path.kind, path.via.packed if path.via else b"")


def _unpacked(kind: int, via: bytes) -> Path:
    return Path(Kind(kind), IPv4Address(via) if kind == Kind.RELAY else None)


@dataclass(frozen=True, slots=True)
class Hop:
    """Where a packet goes next: into the tunnel with that name, or to a neighbour on the link with that index."""

    to: IPv4Address
    tunnel: str = ""
    hardware: bytes = b""
    link: int = 0
    neighbour: IPv4Address | None = None


class ProbeSockets:
    """Sends and receives for the node with the range `pods`. Nothing blocks.

    Raises:
        OSError: when the kernel refuses a socket.
    """

    def __init__(self, pods: IPv4Network) -> None:
        self._address = pods.network_address
        with contextlib.ExitStack() as stack:
            ipv4 = socket.htons(_ETH_P_IP)
            self._packets = stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, ipv4))
            self._raw = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW))
            _attach_filter(self._packets, pods)
            # Packets that wait for dead hosts to answer ARP must leave room for the others.
            with contextlib.suppress(PermissionError):
                self._raw.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _BUFFER_BYTES)
                self._packets.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _BUFFER_BYTES)
                self._packets.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
            # The MTU of the route is what is being tested.
            self._raw.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _IP_PMTUDISC_PROBE)
            self._packets.setblocking(False)
            self._raw.setblocking(False)
            stack.pop_all()

    def listen(self, on_payload: Callable[[bytes], None]) -> None:
        """Pass on the payloads that arrive, in the running event loop."""
        asyncio.get_running_loop().add_reader(self._packets.fileno(), self._read, on_payload)

    def close(self) -> None:
        """Close the sockets."""
        asyncio.get_running_loop().remove_reader(self._packets.fileno())
        self._packets.close()
        self._raw.close()

    def send(self, hop: Hop, payload: bytes) -> None:
        """A packet that the kernel refuses is as good as lost."""
        packet = _packet(self._address, hop.to, payload)
        with contextlib.suppress(OSError):
            if hop.tunnel:
                self._packets.sendto(packet, (hop.tunnel, _ETH_P_IP, 0, 0, hop.hardware))
            else:
                # The kernel takes the address as the next hop, whatever the packet's header says.
                link = (socket.IPPROTO_IP, _IP_PKTINFO, struct.pack("i8x", hop.link))
                self._raw.sendmsg([packet], [link], 0, (str(hop.neighbour), 0))

    def _read(self, on_payload: Callable[[bytes], None]) -> None:
        for _ in range(_MAX_READS):
            try:
                packet = self._packets.recv(1 << 16)
            except OSError:
                return
            on_payload(packet[_HEADER_BYTES:])


def _packet(source: IPv4Address, target: IPv4Address, payload: bytes) -> bytes:
    length = _HEADER_BYTES + len(payload)
    fields = (0x45, 0, length, 0, _DONT_FRAGMENT, _TTL, socket.IPPROTO_UDP)
    # The sum of the header's words in ones' complement.
    checksum = -int.from_bytes(_IP.pack(*fields, 0, source.packed, target.packed)) % 0xFFFF
    header = _IP.pack(*fields, checksum, source.packed, target.packed)
    return header + _UDP.pack(PORT, PORT, length - _IP.size, 0) + payload


def _attach_filter(sock: socket.socket, pods: IPv4Network) -> None:
    """Classic BPF, so that the kernel wakes the agent for nothing else."""
    word, half, mask, equals, result = 0x20, 0x28, 0x54, 0x15, 0x06
    own = int(pods.network_address)
    # An instruction, how many to skip if a comparison holds and if not, and an offset or a value.
    program = [
        # The destination, TTL and protocol, and the port.
        (word, 0, 0, 16),
        (equals, 0, 8, own),
        (half, 0, 0, 8),
        (equals, 0, 6, _TTL << 8 | socket.IPPROTO_UDP),
        (half, 0, 0, _IP.size + 2),
        (equals, 0, 4, PORT),
        # Nor from a pod of this node.
        (word, 0, 0, 12),
        (mask, 0, 0, int(pods.netmask)),
        (equals, 1, 0, own),
        (result, 0, 0, 1 << 16),
        (result, 0, 0, 0),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))
