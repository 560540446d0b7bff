"""A name server for which no name exists: `nxdomain.py ADDRESS`. It stands in for the machine's on each host."""

from __future__ import annotations

import socket
import sys

_HEADER_BYTES = 12


def answer(query: bytes) -> bytes:
    """The response: the query's ID and question, with the code NXDOMAIN."""
    question = query[_HEADER_BYTES : query.find(0, _HEADER_BYTES) + 5]
    return query[:2] + b"\x81\x83\0\1" + bytes(6) + question


if __name__ == "__main__":
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((sys.argv[1], 53))
        while True:
            received, client = server.recvfrom(4096)
            server.sendto(answer(received), client)
