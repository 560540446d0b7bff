"""The group `coordination.k8s.io`: Leases, for leader election and node heartbeats."""

from __future__ import annotations

from kybern.api import printers
from kybern.api.kind import Kind, Resource
from kybern.api.kinds.validators import cluster

LEASES = Resource(
    "coordination.k8s.io", "v1", "Lease", "leases",
    definition=Kind(validate=cluster.lease, create_on_update=True, printer=printers.coordination.LEASES),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (LEASES,)
