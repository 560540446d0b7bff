"""Sends the packets that test the pod network, from the calling thread's network namespace. Blocks.

As with tracepath, a UDP packet for a peer's pod range lives just long enough to get there, and the peer's kernel says
that it has expired. That takes the way of pods' traffic in both directions, but needs no pod, no open port and no
agent on the peer.
"""

from __future__ import annotations

import contextlib
import enum
import errno
import secrets
import select
import socket
import struct
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address

from kybern.config.rules.dualstack import Ipv6Ranges
from node.dns import wire
from node.dns.records import Labels, Rcode, Type
from node.network.overlay.peers import Peer
from node.network.settings import DNS_PORT

# Seconds that an answer may take.
TIMEOUT = 1.5
# An answer that takes longer than this is late: no distance on Earth accounts for it. It is awaited for longer.
LATE = 0.6
_LATE_TIMEOUT = 3.0
# Seconds between two measurements, so that they do not fall into one good moment of a path that stalls.
_PAUSE = 0.7
# The port of traceroute, where nothing listens.
_PORT = 33434
# In linux/in.h and linux/in6.h: never fragment.
_PMTUDISC_DO = 2

_Address = IPv4Address | IPv6Address


@dataclass(frozen=True, slots=True)
class _Protocol:
    """The numbers of an IP version's socket options."""

    family: socket.AddressFamily
    level: int
    hops: int
    mtu_discover: int
    receive_errors: int
    mtu: int
    header_bytes: int
    # Of `struct sock_extended_err` and the socket address behind it: the error's number and its sender.
    error: struct.Struct


_PROTOCOLS = {
    4: _Protocol(socket.AF_INET, socket.IPPROTO_IP, socket.IP_TTL, 10, 11, 14, 28, struct.Struct("=I16x4s")),
    6: _Protocol(
        socket.AF_INET6, socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 23, 25, 24, 48, struct.Struct("=I20x16s")
    ),
}


class Reach(enum.IntEnum):
    """The result of probing a peer: no packets arrive, only small ones, all but late, or all."""

    NONE = 0
    SMALL = 1
    LATE = 2
    ALL = 3


def reach(
    peers: Sequence[Peer], *, gateway: IPv4Address | None, ipv6: Ipv6Ranges | None = None, relayed: Collection[str] = ()
) -> dict[Peer, Reach]:
    """Send probe packets to the peers' pod networks, and return which sizes arrive at each peer.

    The packets start in a pod, or on the node if the address of its pods' `gateway` is given.

    With `ipv6`, all addresses stand for their counterparts in it. `relayed` names the peers that are one hop further.
    """
    found = dict.fromkeys(peers, Reach.NONE)
    found |= _exchange([(peer, peer.pods[2], Reach.ALL) for peer in peers], gateway, ipv6, relayed)
    # A host with several addresses may answer from one that is not known here. Its gateway answers as itself.
    missing = [peer for peer in peers if found[peer] is not Reach.ALL]
    kinds = (Reach.ALL, Reach.SMALL)
    return found | _exchange(
        [(p, p.pods[n], kind) for p in missing for n in (2, 1) for kind in kinds], gateway, ipv6, relayed
    )


def late(peers: Sequence[Peer], gateway: IPv4Address, relayed: Collection[str] = ()) -> set[Peer]:
    """Return the peers whose answers to the node come late in two of three tries.

    A lost answer does not count, because kernels limit the rate of such answers.
    """
    delays = Counter[Peer]()
    for number in range(3):
        # After two tries, only the peers with one late answer are in doubt.
        if not (tries := [(peer, peer.pods[2], Reach.SMALL) for peer in peers if number < 2 or delays[peer] == 1]):
            break
        time.sleep(_PAUSE if number else 0)
        delays.update(peer for peer, _, took in _answers(tries, gateway, None, relayed, _LATE_TIMEOUT) if took > LATE)
    return {peer for peer, count in delays.items() if count >= 2}


def resolves(server: IPv4Address, name: Labels) -> bool:
    """Whether the name server knows the name, within two tries."""
    for _ in range(2):
        query = wire.question(name, Type.A, secrets.randbits(16))
        with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.settimeout(TIMEOUT)
            sock.connect((str(server), DNS_PORT))
            sock.send(query)
            answer = sock.recv(4096)
            if wire.is_answer_to(query, answer) and wire.rcode_of(answer) == Rcode.NOERROR:
                return True
    return False


def _exchange(
    tries: Iterable[tuple[Peer, IPv4Address, Reach]],
    gateway: IPv4Address | None,
    ipv6: Ipv6Ranges | None,
    relayed: Collection[str],
) -> dict[Peer, Reach]:
    """Send one round of probe packets, and return the best result of each peer that sent an ICMP reply."""
    answers = sorted(_answers(tries, gateway, ipv6, relayed, TIMEOUT), key=lambda answer: answer[1])
    return {peer: kind for peer, kind, _ in answers}


def _answers(
    tries: Iterable[tuple[Peer, IPv4Address, Reach]],
    gateway: IPv4Address | None,
    ipv6: Ipv6Ranges | None,
    relayed: Collection[str],
    timeout: float,
) -> Iterator[tuple[Peer, Reach, float]]:
    """Send one round of probe packets. Yield each that has arrived, with the seconds until its ICMP reply."""

    def translated(address: IPv4Address) -> _Address:
        """Return the IPv6 counterpart of an address when IPv6 is probed, and otherwise the address itself."""
        return (ipv6.address(address) if ipv6 is not None else None) or address

    protocol = _PROTOCOLS[4 if ipv6 is None else 6]
    waiting: dict[int, tuple[socket.socket, Peer, Reach]] = {}
    poll = select.poll()
    with contextlib.ExitStack() as stack:
        for peer, target, kind in tries:
            sock = stack.enter_context(socket.socket(protocol.family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
            # No route leads there, or a filter of this host refuses the packet.
            with contextlib.suppress(OSError):
                # A pod's packet passes its own node first.
                hops = 2 if gateway is None else 1
                sock.setsockopt(protocol.level, protocol.hops, hops + 1 if peer.name in relayed else hops)
                _send(sock, protocol, translated(target), kind, gateway and translated(gateway))
                poll.register(sock, select.POLLERR)
                waiting[sock.fileno()] = sock, peer, kind
        sent = time.monotonic()
        while waiting and (left := sent + timeout - time.monotonic()) > 0:
            for descriptor, _ in poll.poll(1000 * left):
                poll.unregister(descriptor)
                sock, peer, kind = waiting.pop(descriptor)
                if _has_arrived(sock, protocol, (peer.address, translated(peer.pods[1]))):
                    yield peer, kind, time.monotonic() - sent


def _send(sock: socket.socket, protocol: _Protocol, target: _Address, kind: Reach, gateway: _Address | None) -> None:
    """Send one UDP probe that may not be fragmented: of the full MTU for `Reach.ALL`, and otherwise empty."""
    sock.setsockopt(protocol.level, protocol.receive_errors, 1)
    sock.setsockopt(protocol.level, protocol.mtu_discover, _PMTUDISC_DO)
    if gateway is not None:
        sock.bind((str(gateway), 0))
    sock.connect((str(target), _PORT))
    sock.send(bytes(sock.getsockopt(protocol.level, protocol.mtu) - protocol.header_bytes if kind is Reach.ALL else 0))


def _has_arrived(sock: socket.socket, protocol: _Protocol, peer_addresses: Sequence[_Address]) -> bool:
    """Whether the socket's ICMP error shows that a probe has reached the peer, or that path MTU discovery works."""
    try:
        _, messages, _, _ = sock.recvmsg(1, 512, socket.MSG_ERRQUEUE)
    except OSError:
        return False
    errors = (protocol.error.unpack_from(data) for _, kind, data in messages if kind == protocol.receive_errors)
    # Whoever says that the packet is too large has told the sender to make the next ones smaller.
    return any(number == errno.EMSGSIZE or ip_address(sender) in peer_addresses for number, sender in errors)
