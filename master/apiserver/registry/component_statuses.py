"""ComponentStatuses: the health of the store, scheduler and controllers, computed on request."""

from __future__ import annotations

from datetime import datetime

from kybern.api.metadata import encode
from kybern.api.resources import LEASES
from master.apiserver.registry.context import ServerContext
from master.storage.entry import Entry


async def statuses(context: ServerContext) -> list[Entry]:
    """One for each component, under the names that Kubernetes has for them.

    Raises:
        StatusError: 503 when the store does not answer.
    """
    leading = await _held(context, "kybern-controllers")
    scheduling = leading or await _held(context, "kybern-scheduler")
    # The store has just answered with the Leases.
    return [_status("controller-manager", leading), _status("etcd-0", True), _status("scheduler", scheduling)]


async def _held(context: ServerContext, lease: str) -> bool:
    entry = await context.lookup.fresh(LEASES, "kube-system", lease)
    spec = (entry.document().get("spec") or {}) if entry is not None else {}
    if not spec.get("holderIdentity") or not spec.get("renewTime"):
        return False
    age = context.clock.now() - datetime.fromisoformat(spec["renewTime"])
    return age.total_seconds() <= int(spec.get("leaseDurationSeconds") or 0)


def _status(name: str, healthy: bool) -> Entry:
    condition = {"type": "Healthy", "status": str(healthy), "message": "ok" if healthy else "no master holds its Lease"}
    document = {"apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name}, "conditions": [condition]}
    return Entry(b"", "", name, encode(document), 0)
