"""Marks the events that tenants write, so that findings do not take them for reports of nodes and controllers."""

from __future__ import annotations

from kybern.api import errors, resources
from kybern.api.wellknown import ANNOTATION_TENANT_EVENT
from kybern.document import Document
from master.admission.attributes import AdmissionRequest
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer
from master.auth.users import node_name

_PROTECTED = "it is about an object without a namespace, so this takes the right to write events in all namespaces"


class TenantEvents:
    """The role `edit` allows writing every field of an event, including those that name its source."""

    only_for = (resources.EVENTS,)

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    async def admit(self, request: AdmissionRequest) -> None:
        """Mark an event that is created or changed by a user who may not create events in all namespaces.

        Raises:
            StatusError: when such a user changes or deletes the cluster's event about a node, a volume or the like.
        """
        if node_name(request.user):
            return
        if await self._may_everywhere(request, "create"):
            return
        if request.old and _belongs_to_cluster(request.old) and not await self._may_everywhere(request, "delete"):
            raise errors.forbidden(request.resource.plural, "", request.name, _PROTECTED)
        if request.document is not None:
            metadata = request.document.setdefault("metadata", {})
            metadata["annotations"] = {**(metadata.get("annotations") or {}), ANNOTATION_TENANT_EVENT: "true"}

    async def _may_everywhere(self, request: AdmissionRequest, verb: str) -> bool:
        access = AccessRequest(request.user, verb, request.requested or request.resource)
        return (await self._authorizer.decide(access)).allowed


def _belongs_to_cluster(event: Document) -> bool:
    """Whether an event is in `default` only because its object has no namespace, and no tenant has written it."""
    metadata = event["metadata"]
    return (
        metadata.get("namespace") == "default"
        and not (event.get("involvedObject") or {}).get("namespace")
        and ANNOTATION_TENANT_EVENT not in (metadata.get("annotations") or {})
    )
