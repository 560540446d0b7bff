"""Marks the events that tenants write, so that findings do not take them for reports of nodes and controllers."""

from __future__ import annotations

from kybern.api import resources
from kybern.api.wellknown import ANNOTATION_TENANT_EVENT
from master.admission.attributes import AdmissionRequest
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer
from master.auth.users import node_name


class TenantEvents:
    """The role `edit` allows writing every field of an event, including those that name its source."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    async def admit(self, request: AdmissionRequest) -> None:
        """Mark an event that is created or changed by a user who may not create events in all namespaces."""
        if request.resource != resources.EVENTS or request.document is None or node_name(request.user):
            return
        everywhere = AccessRequest(request.user, "create", request.requested or request.resource)
        if not (await self._authorizer.decide(everywhere)).allowed:
            metadata = request.document.setdefault("metadata", {})
            metadata["annotations"] = {**(metadata.get("annotations") or {}), ANNOTATION_TENANT_EVENT: "true"}
