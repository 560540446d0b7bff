"""Finds the published ports on which programs of the host listen. Reads /proc."""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Collection, Iterable, Iterator
from ipaddress import IPv6Address, ip_address
from itertools import islice, takewhile
from pathlib import Path

from node.network.ipam import Address

# The states of a TCP socket that listens, and of a UDP socket without a fixed peer.
_WAITING = {"tcp": "0A", "udp": "07"}


def in_use(ports: Collection[tuple[str, int]], own: Collection[Address]) -> frozenset[tuple[Address, str, int]]:
    """Those of `ports` that have a program at one of the `own` addresses, in the thread's network namespace. Blocks."""
    return frozenset(
        (address, protocol, port)
        for protocol in _WAITING.keys() & {protocol for protocol, _ in ports}
        for bound, port in _waiting_sockets(protocol)
        if (protocol, port) in ports
        for address in own
        # Unless it has opted out, which is not listed, a socket on all IPv6 addresses has those of IPv4 too.
        if address == bound or (bound.is_unspecified and bound.version >= address.version)
    )


def _waiting_sockets(protocol: str) -> Iterator[tuple[Address, int]]:
    def waits(words: list[str]) -> bool:
        return words[3] == _WAITING[protocol]

    for name in (protocol, f"{protocol}6"):
        # A host without IPv6 lacks the second file.
        with contextlib.suppress(FileNotFoundError), Path("/proc/thread-self/net", name).open(encoding="ascii") as file:
            rows: Iterable[list[str]] = map(str.split, islice(file, 1, None))
            # TCP's listeners come first, and its connections may be very many.
            for words in takewhile(waits, rows) if protocol == "tcp" else filter(waits, rows):
                address, _, port = words[1].partition(":")
                yield _address(address), int(port, 16)


def _address(digits: str) -> Address:
    """The kernel writes words of 32 bits in the host's byte order."""
    address = ip_address(b"".join(struct.pack("=I", int(digits[i : i + 8], 16)) for i in range(0, len(digits), 8)))
    return (isinstance(address, IPv6Address) and address.ipv4_mapped) or address
