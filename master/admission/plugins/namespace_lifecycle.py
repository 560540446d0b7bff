"""Only allows creating objects in active namespaces, and protects the system namespaces from deletion."""

from __future__ import annotations

from functools import lru_cache

from kybern.api import errors, resources
from kybern.api.errors import Cause
from master.admission.attributes import AdmissionRequest, Operation
from master.storage.entry import Entry
from master.storage.lookup import Lookup

# Without kube-node-lease, no node could send a heartbeat.
IMMORTAL_NAMESPACES = frozenset({"default", "kube-system", "kube-public", "kube-node-lease"})


class NamespaceLifecycle:
    """Reads Namespaces; guards the one that an object is created in."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Reject creation in a missing or terminating namespace."""
        if request.namespace and self._lookup.cached(resources.NAMESPACES, "", request.namespace) is None:
            # It may be new. Webhooks and policies select by its labels, and would be skipped without them.
            await self._lookup.catch_up()
        if request.verb is Operation.DELETE:
            if request.resource == resources.NAMESPACES and request.name in IMMORTAL_NAMESPACES:
                raise errors.forbidden("namespaces", "", request.name, "this namespace may not be deleted")
            return
        if request.verb is not Operation.CREATE or request.subresource or not request.namespace:
            return
        namespace = self._lookup.cached(resources.NAMESPACES, "", request.namespace)
        if namespace is None or _terminating(namespace):
            # Made, or made again, through another API server a moment ago.
            namespace = await self._lookup.fresh(resources.NAMESPACES, "", request.namespace)
        if namespace is None:
            raise errors.not_found("namespaces", "", request.namespace)
        if _terminating(namespace):
            raise self._terminating_error(request)
        request.guards.append((namespace.key, namespace.revision))

    def _terminating_error(self, request: AdmissionRequest) -> errors.StatusError:
        namespace = request.namespace
        error = errors.forbidden(
            request.resource.plural,
            request.resource.group,
            request.name,
            f"unable to create new content in namespace {namespace} because it is being terminated",
        )
        cause = Cause("metadata.namespace", f"namespace {namespace} is being terminated", "NamespaceTerminating")
        error.causes = (cause,)
        return error


# Cached on the immutable entry, since every create needs it.
@lru_cache(maxsize=256)
def _terminating(namespace: Entry) -> bool:
    document = namespace.document()
    phase = (document.get("status") or {}).get("phase")
    return phase == "Terminating" or "deletionTimestamp" in document["metadata"]
