"""How kinds look in tables (`kubectl get`): columns and cells, computed by the server, one file per group of kinds.

A kind without a printer of its own is shown by name and age.

Counterpart: Kubernetes' pkg/printers.
"""

from __future__ import annotations

from kybern.api.kind import Resource
from kybern.api.printers import (
    apps,
    authentication,
    certificates,
    config,
    coordination,
    core,
    discovery,
    events,
    pods,
    rbac,
)
from kybern.api.printers.base import FALLBACK, Column, Printer, Row

__all__ = [
    "Column", "Printer", "Row", "apps", "authentication", "certificates", "config", "coordination", "core", "discovery",
    "events", "pods", "printer_of", "rbac",
]  # fmt: skip

# The kinds that subresources answer with.
_SUBRESOURCE_PRINTERS = {("autoscaling", "Scale"): apps.SCALES}


def printer_of(resource: Resource, subresource: str = "") -> Printer:
    """The printer of a resource, or of the kind that a subresource answers with."""
    target = resource.subresource(subresource) if subresource else None
    if target is not None and target.kind:
        return _SUBRESOURCE_PRINTERS.get((target.group or resource.group, target.kind), FALLBACK)
    return resource.definition.printer or FALLBACK
