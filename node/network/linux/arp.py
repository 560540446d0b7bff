"""Tells the neighbours on a link that an address has moved here: gratuitous ARP, and its counterpart for IPv6."""

from __future__ import annotations

import socket
import struct
import time
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address

_ETHERTYPE = 0x0806
_ETHERNET = 1
_IPV4 = 0x0800
_REQUEST = 1
_REPLY = 2
# Where the sender's IP address begins in a frame; its hardware address comes before it.
_SENDER_IP = 28
_BROADCAST = b"\xff" * 6
_NEIGHBOUR_ADVERTISEMENT = 136
_OVERRIDE = 0x20
_TARGET_HARDWARE = 2


def announce(interface: str, address: IPv4Address) -> None:
    """Send both forms: some hosts believe the one, some the other.

    Raises:
        OSError: when the interface does not exist or is down.
    """
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC) as sender:
        sender.bind((interface, 0))
        hardware = sender.getsockname()[4]
        for operation in (_REQUEST, _REPLY):
            sender.send(frame(operation, hardware, address))


def probe(interface: str, address: IPv4Address, timeout: float) -> str:
    """The hardware address of a neighbour that has the address (RFC 5227); empty if none answers in `timeout` seconds.

    Raises:
        OSError: when the interface does not exist or is down.
    """
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC) as link, suppress(TimeoutError):
        link.bind((interface, _ETHERTYPE))
        hardware = link.getsockname()[4]
        request = frame(_REQUEST, hardware, address)
        # Without a sender's address, so that no neighbour learns anything from it.
        link.send(request[:_SENDER_IP] + bytes(4) + request[_SENDER_IP + 4 :])
        deadline = time.monotonic() + timeout
        while (left := deadline - time.monotonic()) > 0:
            link.settimeout(left)
            answer = link.recv(64)
            sender = answer[_SENDER_IP - 6 : _SENDER_IP]
            if answer[_SENDER_IP : _SENDER_IP + 4] == address.packed and sender != hardware:
                return sender.hex(":")
    return ""


def advertise(interface: str, address: IPv6Address) -> None:
    """Send an unsolicited neighbour advertisement to all hosts on the link.

    Raises:
        OSError: when the interface does not exist or is down.
    """
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as link:
        link.bind((interface, 0))
        hardware = link.getsockname()[4]
    # The kernel fills in the checksum.
    packet = struct.pack(
        "!B3xB3x16sBB6s", _NEIGHBOUR_ADVERTISEMENT, _OVERRIDE, address.packed, _TARGET_HARDWARE, 1, hardware
    )
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sender:
        # Receivers drop it with any other hop limit, and our own kernel would log it as a duplicate address.
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        sender.sendto(packet, ("ff02::1", 0, 0, socket.if_nametoindex(interface)))


def frame(operation: int, hardware: bytes, address: IPv4Address) -> bytes:
    """An ARP frame that announces the address."""
    target = _BROADCAST if operation == _REPLY else bytes(6)
    head = struct.pack("!6s6sH", _BROADCAST, hardware, _ETHERTYPE)
    body = struct.pack(
        "!HHBBH6s4s6s4s", _ETHERNET, _IPV4, 6, 4, operation, hardware, address.packed, target, address.packed
    )
    return head + body
