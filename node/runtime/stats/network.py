"""What went over network interfaces, from the kernel's tables: of a process's network, of a namespace, of this host.

Counters are bytes and packets received, bytes and packets sent, as `Counters`.
"""

from __future__ import annotations

import os
from pathlib import Path

from node.network.linux.netlink import in_namespace

PROC = Path("/proc")
Counters = tuple[int, int, int, int]

# Of pods; every CNI plugin gives it this name.
_INTERFACE = "eth0"


def parse(table: str, interface: str = _INTERFACE) -> Counters | None:
    """The counters of an interface in a /proc/PID/net/dev."""
    for line in table.splitlines():
        name, _, rest = line.partition(":")
        if name.strip() == interface:
            counters = [int(word) for word in rest.split()]
            return counters[0], counters[1], counters[8], counters[9]
    return None


def of_process(pid: int, *, proc: Path = PROC) -> Counters | None:
    """Of the pod of a process; None when that is on this host's network, or the files do not tell."""
    try:
        own, pod = proc / "self/ns/net", proc / str(pid) / "ns/net"
        return None if own.readlink() == pod.readlink() else parse((proc / str(pid) / "net/dev").read_text())
    except (OSError, ValueError, IndexError):
        return None


def inside(namespace: Path | None) -> Counters | None:
    """Of a network namespace; None when there is none, or it is gone."""
    if namespace is None:
        return None
    try:
        descriptor = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return parse(in_namespace(descriptor, (PROC / "thread-self/net/dev").read_text))
        finally:
            os.close(descriptor)
    except (OSError, ValueError, IndexError):
        return None


def of_host(*, proc: Path = PROC) -> Counters | None:
    """Of the interface by which this host reaches others: that of its default route, else `eth0`."""
    try:
        routes = [line.split() for line in (proc / "net/route").read_text().splitlines()[1:]]
        name = next((r[0] for r in routes if len(r) > 7 and r[1] == r[7] == "00000000"), _INTERFACE)
        return parse((proc / "net/dev").read_text(), name)
    except (OSError, ValueError, IndexError):
        return None
