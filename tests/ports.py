"""Ports for servers of tests and benchmarks.

Not those that the kernel gives to whoever connects somewhere (`net.ipv4.ip_local_port_range`), as binding to port 0
does: another connection may take one before the server listens on it. Nor those that another process was given here.
"""

from __future__ import annotations

import os
import random
import socket
import threading
from pathlib import Path

HOST = "127.0.0.1"
# Above well-known servers and the port 10250 of the agent, to which the Ingress proxy sends nothing; below node ports.
_PORTS = range(10_300, 30_000)
# A claim costs a descriptor until the process ends, and `select` fails for descriptors above 1023. So a process claims
# this many ports at once.
_BLOCK = 50
# The ports that this process has claimed and not given out. Those of a parent are not its child's.
_claimed: list[int] = []
os.register_at_fork(after_in_child=_claimed.clear)
_lock = threading.Lock()


def free_port() -> int:
    """A port of 127.0.0.1 that nobody uses, for TCP or UDP, and that no test was given that runs now."""
    while True:
        with _lock:
            if not _claimed:
                _claimed.extend(_claim_block())
            port = _claimed.pop()
        with socket.socket() as tcp, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind((HOST, port))
                udp.bind((HOST, port))
            except OSError:
                continue
        return port


def free_ports(count: int) -> list[int]:
    """So many of them."""
    return [free_port() for _ in range(count)]


def handed_out() -> range:
    """The ports that the kernel gives to whoever does not ask for a certain one.

    Raises:
        OSError: when it leaves too few others.
    """
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    ephemeral_ports = range(first, last + 1)
    if len(set(_PORTS).difference(ephemeral_ports)) < 1000:
        raise OSError(
            f"the kernel gives out the ports {first} to {last}: set net.ipv4.ip_local_port_range to a part of it"
        )
    return ephemeral_ports


def _claim_block() -> list[int]:
    """Ports that no other process has claimed.

    Raises:
        OSError: when none are left.
    """
    kernels = handed_out()
    firsts = list(_PORTS[::_BLOCK])
    random.SystemRandom().shuffle(firsts)
    for first in firsts:
        ports = [port for port in range(first, first + _BLOCK) if port not in kernels]
        if ports and _claim(first):
            return ports
    raise OSError(f"running tests have claimed all ports from {_PORTS[0]} to {_PORTS[-1]}")


def _claim(first: int) -> bool:
    """Keep a name for as long as this process runs, which no two processes of a network namespace can have at once.

    The ports themselves cannot be kept: the server is another process, or another socket of this one.
    """
    name = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        name.bind(f"\0kybern-test-ports-{first}")
    except OSError:
        name.close()
        return False
    # Closed by the kernel.
    name.detach()
    return True
