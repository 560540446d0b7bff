"""Changes the MTU of pods that run.

Only the host's end of a pod's link can be reached from here, and the kernel does not say by which path the other end's
namespace can be entered. So the namespaces of all processes are looked through; it happens when the network changes.
A namespace is known by the id that this host's namespace has for it. Addresses would not do: another node on the same
machine has pods with the same ones.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from node.network.linux.links import Links, Port, resize_inside
from node.network.linux.netlink import in_namespace

log = logging.getLogger(__name__)


def resize(links: Links, ports: Collection[Port], mtu: int) -> int:
    """Give both ends of these pods' links the MTU; returns how many have it now."""
    by_namespace = {p.peer_namespace: p for p in ports if p.peer_namespace is not None and p.peer_namespace >= 0}
    done = 0
    for namespace in _namespaces():
        if done == len(by_namespace):
            break
        try:
            done += _resize_in(namespace, links, by_namespace, mtu)
        except OSError as error:
            # Its last process ended meanwhile, or the pod has changed its link; the other pods go on.
            log.debug("%s: %s", namespace, error)
    return done


def _resize_in(namespace: Path, links: Links, ports: Mapping[int, Port], mtu: int) -> int:
    descriptor = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        port = ports.get(links.namespace_id(descriptor))
        if port is None:
            return 0
        in_namespace(descriptor, lambda: resize_inside(port.peer_index, mtu))
        # Last, because it says that all is done.
        links.resize(port, mtu)
    finally:
        os.close(descriptor)
    return 1


def _namespaces() -> Iterator[Path]:
    """A path to every other network namespace that a process is in, or that has a name."""
    seen = {Path("/proc/self/ns/net").stat().st_ino}
    for folder, pattern in (("/proc", "[0-9]*/ns/net"), ("/run/netns", "*")):
        for path in Path(folder).glob(pattern):
            try:
                number = path.stat().st_ino
            except OSError:
                continue
            if number not in seen:
                seen.add(number)
                yield path
