"""Keeps a restored or imported copy of a workload from the per-node volumes of its original, which have no backup."""

from __future__ import annotations

from kybern.api import errors, resources
from kybern.api.kinds.apps import DAEMON_SETS
from kybern.api.records.backups.recovery import RESTORED_FROM
from kybern.api.records.import_marks import IMPORTED_FROM
from kybern.backups.restore import per_node_volumes
from master.admission.attributes import AdmissionRequest, Operation
from master.storage.lookup import Lookup


class CopiedWorkloads:
    """Reads Namespaces.

    Legacy (0.6.0): its clients name no version, so those of 0.4.0 cannot be refused, and they give a copy the paths of
    the original.
    """

    only_for = (DAEMON_SETS,)

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Reject a new copy that names the per-node volume of another namespace, while that exists."""
        document = request.document
        if request.verb is not Operation.CREATE or document is None:
            return
        if {IMPORTED_FROM, RESTORED_FROM}.isdisjoint(document["metadata"].get("annotations") or ()):
            return
        pod = ((document.get("spec") or {}).get("template") or {}).get("spec") or {}
        for volume in pod.get("volumes") or ():
            owner = per_node_volumes.namespace_of(volume)
            if owner not in ("", request.namespace) and self._lookup.cached(resources.NAMESPACES, "", owner):
                problem = (
                    f"this copy would share the per-node volume {volume.get('name')} with the namespace {owner}. "
                    "Upgrade your kybern, which then gives a copy its own folders"
                )
                raise errors.forbidden(DAEMON_SETS.plural, DAEMON_SETS.group, request.name, problem)
