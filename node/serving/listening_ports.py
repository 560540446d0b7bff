"""Finds the listening TCP ports in a sandbox."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from node.network.linux.netlink import in_namespace

_TABLES = ("/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6")
_LISTEN = "0A"
# 127.0.0.0/8 and ::1 as the kernel writes them: words of the host's (little) byte order.
_LOOPBACK_4 = "7F"
_LOOPBACK_6 = "00000000000000000000000001000000"


def listening(namespace: Path | None) -> dict[int, bool]:
    """The ports, each with whether it can be reached from outside of the sandbox. Blocks.

    Raises:
        OSError: when the namespace is gone.
    """
    if namespace is None:
        return parse(_read())
    descriptor = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return parse(in_namespace(descriptor, _read))
    finally:
        os.close(descriptor)


def _read() -> list[str]:
    """The kernel's tables without their heads; a host without IPv6 has one of them."""
    return [line for name in _TABLES if Path(name).exists() for line in Path(name).read_text().splitlines()[1:]]


def parse(lines: Iterable[str]) -> dict[int, bool]:
    """The listening sockets among the lines of /proc/net/tcp."""
    ports: dict[int, bool] = {}
    for line in lines:
        _, local, _, state, *_ = line.split()
        if state != _LISTEN:
            continue
        address, _, port = local.partition(":")
        loopback = address == _LOOPBACK_6 or (len(address) == 8 and address.endswith(_LOOPBACK_4))
        number = int(port, 16)
        ports[number] = ports.get(number, False) or not loopback
    return ports
