"""Keeps a claim for devices from asking for `adminAccess`, unless its namespace has the label that allows it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kybern.api import errors, resources
from kybern.api.field_errors import forbidden
from kybern.api.kinds.resource import RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS
from master.admission.attributes import AdmissionRequest
from master.storage.lookup import Lookup

LABEL = "resource.kubernetes.io/admin-access"


class DeviceAdminAccess:
    """Checks what a write adds to a claim, to its allocation or to a template. Reads Namespaces."""

    only_for = (RESOURCE_CLAIMS, RESOURCE_CLAIM_TEMPLATES)

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Refuse the first new use of `adminAccess`."""
        if not (added := set(_uses(request.document or {})) - set(_uses(request.old or {}))):
            return
        entry = await self._lookup.fresh(resources.NAMESPACES, "", request.namespace)
        if entry is None or (entry.document()["metadata"].get("labels") or {}).get(LABEL) != "true":
            cause = forbidden(f"{min(added)}.adminAccess", f"needs the label `{LABEL}: true` on the namespace")
            raise errors.invalid(request.resource.kind, request.resource.group, request.name, [cause])


def _uses(document: Mapping[str, Any]) -> Iterator[str]:
    """The paths of the requests and of the allocated devices that have `adminAccess`."""
    for path in ("spec.devices.requests", "spec.spec.devices.requests", "status.allocation.devices.results"):
        entries: Any = document
        for name in path.split("."):
            entries = entries.get(name) or {}
        for index, entry in enumerate(entries):
            if (entry.get("exactly") or entry).get("adminAccess"):
                yield f"{path}[{index}]"
