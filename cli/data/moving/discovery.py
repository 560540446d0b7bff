"""Asks any Kubernetes whether it is Kybern, and which resources and nodes it has. Functions raise StatusError."""

from __future__ import annotations

from kybern.api import wellknown
from kybern.api.errors import StatusError
from kybern.api.resources import NODES, Resource
from kybern.client.objects import ObjectsClient


async def is_kybern(api: ObjectsClient) -> bool:
    """Return whether the cluster is Kybern, and so has its routes for volumes and images."""
    return "+kybern" in (await api.get("/version", {})).get("gitVersion", "")


async def versions(api: ObjectsClient) -> list[str]:
    """Return the `apiVersion`s of all groups. Within a group, the preferred one comes first."""
    found = ["v1"]
    for group in (await api.get("/apis", {})).get("groups") or ():
        found += [each["groupVersion"] for each in (group["preferredVersion"], *group["versions"])]
    return list(dict.fromkeys(found))


async def resources_of(api: ObjectsClient, api_version: str) -> list[Resource]:
    """Return the resources of an `apiVersion`, without subresources. The list is empty if it is not served."""
    group, _, version = api_version.rpartition("/")
    try:
        listed = await api.get(f"/apis/{api_version}" if group else f"/api/{version}", {})
    except StatusError as error:
        if error.code != 404:
            raise
        return []
    return [
        Resource(group, version, each["kind"], each["name"], each["namespaced"], verbs=tuple(each["verbs"] or ()))
        for each in listed.get("resources") or ()
        if "/" not in each["name"]
    ]


async def lacks_node(api: ObjectsClient, name: str) -> bool:
    """Return whether no node has this name or host name. The result is False if the user may not list nodes."""
    try:
        nodes = [node["metadata"] for node in await api.documents(NODES)]
    except StatusError as error:
        if error.code != 403:
            raise
        return False
    return not any(name in (node["name"], (node.get("labels") or {}).get(wellknown.LABEL_HOSTNAME)) for node in nodes)
