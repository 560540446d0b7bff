"""What a stranger sees of the hosts. `scan ADDRESS...` prints the open TCP ports as JSON.

`capture LINK TEXT` watches a link until its input ends, and prints how many packets it saw and how many had the text.
"""

from __future__ import annotations

import json
import resource
import select
import socket
import sys
import time

_BATCH = 4000
_WAIT = 1.0
_MAX_CAPTURE_SECONDS = 600
_ALL_PROTOCOLS = 3


def open_ports(address: str) -> list[int]:
    found = []
    for first in range(1, 65536, _BATCH):
        sockets = {port: socket.socket() for port in range(first, min(first + _BATCH, 65536))}
        for port, each in sockets.items():
            each.setblocking(False)
            each.connect_ex((address, port))
        time.sleep(_WAIT)
        for port, each in sockets.items():
            with each:
                # The first byte of TCP_INFO is the state, and 1 means established.
                found += [port] if each.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) in (b"\x01", b"\x08") else []
    return found


def capture(link: str, text: str) -> dict[str, int]:
    seen, end = {"packets": 0, "with_text": 0}, time.monotonic() + _MAX_CAPTURE_SECONDS
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ALL_PROTOCOLS)) as listener:
        listener.bind((link, 0))
        print("listening", flush=True)
        while time.monotonic() < end and sys.stdin not in (ready := select.select([listener, sys.stdin], [], [], 1)[0]):
            if ready:
                seen["packets"] += 1
                seen["with_text"] += text.encode() in listener.recv(1 << 17)
    return seen


if __name__ == "__main__":
    verb, *arguments = sys.argv[1:]
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print(json.dumps({each: open_ports(each) for each in arguments} if verb == "scan" else capture(*arguments)))
