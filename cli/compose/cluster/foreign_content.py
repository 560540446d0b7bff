"""Finds objects in a project's namespace that are not the project's, and would be deleted with the namespace."""

from __future__ import annotations

from collections.abc import AsyncIterator

from cli.compose.ownership import Document, is_applied, is_labelled
from cli.shared.reachability.ways import rules_of_namespace
from kybern.api.errors import StatusError
from kybern.client.objects import ObjectsClient

# The objects that the cluster puts into every namespace, and the API groups that only report on other objects.
_AUTOMATIC = {("serviceaccounts", "default"), ("configmaps", "kube-root-ca.crt")}
_DERIVED_GROUPS = ("events.k8s.io", "metrics.k8s.io")


async def foreign_content(client: ObjectsClient, project: str, namespace: str) -> str:
    """Return a reason for keeping the namespace, or "" if it is known to hold only the project's objects."""
    try:
        rules = rules_of_namespace((await client.get(f"/api/v1/namespaces/{namespace}", {}))["metadata"])
        if keys := sorted(key for part in rules.values() for key in part):
            return f"an administrator has given it {keys[0]}"
        async for base, plural in _namespaced_resources(client):
            for item in (await client.get(f"{base}/namespaces/{namespace}/{plural}", {})).get("items") or ():
                if _is_foreign(plural, item, project):
                    return f"it holds {plural}/{item['metadata']['name']}"
    except StatusError as error:
        return f"not all of its content can be listed ({error.message})"
    return ""


def _is_foreign(plural: str, document: Document, project: str) -> bool:
    metadata = document["metadata"]
    if (plural, metadata["name"]) in _AUTOMATIC or is_applied(document, project):
        return False
    # Pods, ReplicaSets and endpoints are not applied by the project, but inherit its label from objects that are.
    derived = plural == "endpoints" or metadata.get("ownerReferences") or metadata.get("deletionTimestamp")
    return not (derived and is_labelled(document, project))


async def _namespaced_resources(client: ObjectsClient) -> AsyncIterator[tuple[str, str]]:
    """Yield the API path and plural of every kind that a namespace can hold, custom ones included."""
    groups = (group for group in (await client.get("/apis", {}))["groups"] if group["name"] not in _DERIVED_GROUPS)
    # Not every kind of a group is in its preferred version.
    for base in ("/api/v1", *(f"/apis/{version['groupVersion']}" for group in groups for version in group["versions"])):
        for resource in (await client.get(base, {}))["resources"]:
            if resource["namespaced"] and {"list", "delete"} <= set(resource["verbs"]) and resource["name"] != "events":
                yield base, resource["name"]
