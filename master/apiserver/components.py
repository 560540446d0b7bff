"""ComponentStatuses: the health of the store, scheduler and controllers, computed on request."""

from __future__ import annotations

from datetime import datetime

from kybern.api.metadata import encode
from kybern.api.resources import LEASES
from master.apiserver.machinery import Machinery
from master.storage.entry import Entry


async def statuses(machinery: Machinery) -> list[Entry]:
    """One for each component, under the names that Kubernetes has for them.

    Raises:
        StatusError: 503 when the store does not answer.
    """
    leading = await _held(machinery, "kybern-controllers")
    scheduling = leading or await _held(machinery, "kybern-scheduler")
    # The store has just answered with the Leases.
    return [_status("controller-manager", leading), _status("etcd-0", True), _status("scheduler", scheduling)]


async def _held(machinery: Machinery, lease: str) -> bool:
    found = await machinery.lookup.fresh(LEASES, "kube-system", lease)
    spec = (found.document().get("spec") or {}) if found is not None else {}
    if not spec.get("holderIdentity") or not spec.get("renewTime"):
        return False
    silent = machinery.clock.now() - datetime.fromisoformat(spec["renewTime"])
    return silent.total_seconds() <= int(spec.get("leaseDurationSeconds") or 0)


def _status(name: str, healthy: bool) -> Entry:
    condition = {"type": "Healthy", "status": str(healthy), "message": "ok" if healthy else "no master holds its Lease"}
    document = {"apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name}, "conditions": [condition]}
    return Entry(b"", "", name, encode(document), 0)
