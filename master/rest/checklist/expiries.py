"""When each certificate of a cluster expires, as far as a user may read it. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from datetime import datetime

from kybern.api.records.routes.checklist import Expiry
from kybern.api.types import Node
from kybern.api.wellknown import NODE_CERTIFICATE_EXPIRES
from kybern.explain.control_plane import ControlPlane, certificates_of
from master.explain.kinds.certificates import end_of
from master.rest.checklist.facts import Facts, Unknown


def of(facts: Facts) -> tuple[Expiry, ...]:
    """Those of the CAs, masters, nodes and TLS Secrets. The earliest come first, after the unknown."""
    rows: list[Expiry] = []
    if isinstance(facts.plane, Unknown):
        rows.append(Expiry("masters", "", None, facts.plane.reason))
    else:
        rows += _of_plane(facts.plane)
    if isinstance(facts.nodes, Unknown):
        rows.append(Expiry("nodes", "", None, facts.nodes.reason))
    else:
        rows += map(_of_node, facts.nodes)
    if isinstance(facts.tls_secrets, Unknown):
        rows.append(Expiry("sites", "", None, facts.tls_secrets.reason))
    else:
        for secret in facts.tls_secrets:
            end = end_of(secret)
            rows.append(Expiry(f"Secret {secret.key}", "tls.crt", end, "" if end else "It is no certificate."))
    # Every master has a copy of each CA.
    return tuple(
        sorted(set(rows), key=lambda row: (row.expires.timestamp() if row.expires else 0, row.holder, row.file))
    )


def _of_plane(plane: ControlPlane) -> Iterator[Expiry]:
    for host, certificate in certificates_of(plane):
        yield Expiry("CA" if certificate.is_ca else f"master {host}", certificate.file, certificate.not_after)
    for name in (name for name, report in plane.masters.items() if report is None):
        yield Expiry(f"master {name}", "", None, "It does not answer.")
    for name in (name for name, status in plane.members.items() if status is None or not status.certificate_end):
        yield Expiry(f"master {name}", "store.crt", None, "Its member of the store does not say.")


def _of_node(node: Node) -> Expiry:
    # A node can write anything into the annotation.
    with contextlib.suppress(ValueError):
        if (end := datetime.fromisoformat(node.metadata.annotations.get(NODE_CERTIFICATE_EXPIRES, ""))).tzinfo:
            return Expiry(f"node {node.name}", "node.crt", end)
    return Expiry(f"node {node.name}", "node.crt", None, "Its agent has not reported it.")
