"""The annotation in which a node lists the published ports that programs of its host have, such as `tcp/22,udp/53`.

Nodes translate a load balancer's address for their own clients, so they must know which ports of others to leave alone.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

ANNOTATION = "kybern.io/ports-in-use"
MAX_PORTS = 100
_PORT = re.compile(r"(tcp|udp)/([1-9][0-9]{0,4})")


def encode(ports: Iterable[tuple[str, int]]) -> str:
    """Return the annotation's text for protocols in lower case and port numbers."""
    return ",".join(f"{protocol}/{port}" for protocol, port in sorted(ports)[:MAX_PORTS])


def ports_of(annotations: Mapping[str, str]) -> list[tuple[str, int]]:
    """Return the valid entries of a Node's annotation."""
    words = annotations.get(ANNOTATION, "").split(",", MAX_PORTS)[:MAX_PORTS]
    return [(match[1], int(match[2])) for word in words if (match := _PORT.fullmatch(word)) and int(match[2]) < 2**16]
