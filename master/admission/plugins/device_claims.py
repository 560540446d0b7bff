"""Keeps a claim for devices from asking for `adminAccess`, unless its namespace has the label that allows it."""

from __future__ import annotations

from kybern.api import errors, resources
from kybern.api.field_errors import forbidden
from kybern.api.kinds.resource import RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS
from master.admission.attributes import AdmissionRequest, Operation
from master.storage.lookup import Lookup

LABEL = "resource.kubernetes.io/admin-access"


class DeviceAdminAccess:
    """Checks new claims and templates, whose `spec` cannot change later. Reads Namespaces."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Refuse the first request for `adminAccess`."""
        if request.resource not in (RESOURCE_CLAIMS, RESOURCE_CLAIM_TEMPLATES) or request.verb is not Operation.CREATE:
            return
        spec, path = (request.document or {}).get("spec") or {}, "spec"
        if request.resource == RESOURCE_CLAIM_TEMPLATES:
            spec, path = spec.get("spec") or {}, "spec.spec"
        wanted = enumerate((spec.get("devices") or {}).get("requests") or ())
        if (index := next((i for i, one in wanted if (one.get("exactly") or {}).get("adminAccess")), None)) is None:
            return
        entry = await self._lookup.fresh(resources.NAMESPACES, "", request.namespace)
        if entry is None or (entry.document()["metadata"].get("labels") or {}).get(LABEL) != "true":
            cause = forbidden(
                f"{path}.devices.requests[{index}].adminAccess", f"needs the label `{LABEL}: true` on the namespace"
            )
            raise errors.invalid(request.resource.kind, request.resource.group, request.name, [cause])
