"""Spare backends, which let a running HAProxy take a new site. Pure.

HAProxy cannot add a backend while it runs, but it can change a server's address. Backends that differ only in their
site and their servers' addresses have the same shape. A configuration is loaded with spare ones in proportion to its
size, so the more a reload would cost, the less often it is needed.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable

from node.proxy.ingress.backends.endpoints import NO_ADDRESS, Pool

_BACKENDS_PER_SPARE = 16
_SITE_BACKEND = re.compile(r"^backend \S+\n  # site .*\n(?:  .*\n)*", re.MULTILINE)
_CLUSTER_ADDRESS = re.compile(r"^  server service \[?([0-9a-f.:]+?)\]?:(\d+) ", re.MULTILINE)


def split(config: str) -> tuple[list[str], str]:
    """The sections of the sites' backends, and the rest of a configuration."""
    return _SITE_BACKEND.findall(config), _SITE_BACKEND.sub("", config)


def name_of(section: str) -> str:
    """The name of a backend."""
    return section[len("backend ") : section.index("\n")]


def shape_of(section: str) -> str:
    """The lines of a spare backend that can become this backend of a site."""
    body = _CLUSTER_ADDRESS.sub(f"  server service {NO_ADDRESS} ", section.split("\n", 2)[2])
    pools = ((line, Pool.of(line.removeprefix("  "))) for line in body.split("\n"))
    return "\n".join(line if pool is None else f"  {pool.as_spare().placeholder()}" for line, pool in pools)


def spares_for(sections: Iterable[str], token: str) -> dict[str, tuple[str, ...]]:
    """The names of the spare backends, by shape.

    `token` must be new for each load, because a command for one replaced worker is sent to all of them.
    """
    shapes = Counter(map(shape_of, sections))
    # A shape of a single site often names that site, as for a rate limit, so no other site could take it.
    shared = {shape: uses for shape, uses in shapes.items() if uses > 1}
    # A reload costs as much for a rare shape as for a common one, so each also gets an equal share.
    share = shapes.total() // max(len(shared), 1)
    return {
        shape: tuple(f"spare-{token}-{kind}-{number}" for number in range((uses + share) // _BACKENDS_PER_SPARE))
        for kind, (shape, uses) in enumerate(shared.items())
    }


def address_commands(spare: str, section: str) -> list[str]:
    """The commands that give a spare backend the cluster address of a site's backend, if that has one."""
    server = f"set server {spare}/service"
    return [
        command
        for address, port in _CLUSTER_ADDRESS.findall(section)
        for command in (f"{server} addr {address} port {port}", f"{server} state ready")
    ]
