"""Sends single packets, also forged ones, and listens for them."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address

from node.network.ipam import mac_of
from node.network.linux.netlink import in_namespace
from tests.lab.network.hosts import Namespace

PORT = 7000


@contextlib.contextmanager
def listening(where: Namespace, port: int = PORT) -> Iterator[socket.socket]:
    with where.socket(socket.SOCK_DGRAM, ("::", port), socket.AF_INET6) as server:
        server.settimeout(30)
        yield server


def send(sender: Namespace, source: str, destination: str, data: bytes, port: int = PORT) -> None:
    six = ":" in source
    with sender.socket(socket.SOCK_DGRAM, None, socket.AF_INET6 if six else socket.AF_INET) as client:
        # IPV6_TRANSPARENT, IP_TRANSPARENT: bind to any address.
        client.setsockopt(*((socket.IPPROTO_IPV6, 75) if six else (socket.IPPROTO_IP, 19)), 1)
        client.bind((source, 0))
        client.sendto(data, (destination, port))


def mac(address: str) -> bytes:
    return bytes.fromhex(mac_of(IPv4Address(address)).replace(":", ""))


def udp_packet(source: str, destination: str, data: bytes) -> bytes:
    addresses = IPv4Address(source).packed + IPv4Address(destination).packed
    header = struct.pack("!BBHIBBH", 0x45, 0, 28 + len(data), 0, 64, 17, 0) + addresses
    total = sum(struct.unpack("!10H", header))
    checksum = struct.pack("!H", 0xFFFF - total % 0xFFFF)
    return header[:10] + checksum + header[12:] + struct.pack("!HHHH", PORT, PORT, 8 + len(data), 0) + data


_ALL_FRAMES = 3


@contextmanager
def frames(host: Namespace, interface: str) -> Iterator[list[bytes]]:
    """All that passes an interface while the block runs."""
    descriptor = os.open(host.path, os.O_RDONLY)
    seen: list[bytes] = []
    # Without a protocol until it is bound: with one, it would meanwhile get the frames of all interfaces.
    with in_namespace(descriptor, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)) as sock:
        os.close(descriptor)
        sock.bind((interface, _ALL_FRAMES))
        yield seen
        # Probes never end, so this takes what is there.
        sock.setblocking(False)
        with suppress(BlockingIOError):
            while True:
                seen.append(sock.recv(2000))
