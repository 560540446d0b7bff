"""The routes that Services have on a node, and their targets."""

from __future__ import annotations

from typing import Any

from node.proxy.model import PortRoute, resolve
from tests.unit.node.proxy.objects import as_service, as_slice


def routes(document: dict[str, Any], *slices: dict[str, Any]) -> tuple[PortRoute, ...]:
    return resolve(as_service(document), [as_slice(s) for s in slices], "n1")


def targets(found: tuple[Any, ...]) -> list[str]:
    return [str(t) for t in found]
