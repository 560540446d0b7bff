"""Where a pod runs: what log, exec, attach and port-forward need to know."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api import errors, resources
from kybern.api.syntax.static_uids import is_static_uid
from kybern.api.types.pods import MIRROR
from master.apiserver.registry.context import ServerContext
from master.interface import PodLocation, Target

_DEFAULT_CONTAINER = "kubectl.kubernetes.io/default-container"
_DEFAULT_PORT = 10250


class PodLocator:
    """Finds the node agent of a pod."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context

    async def locate(self, target: Target, container: str) -> PodLocation:
        """The agent of the node that the pod is on, and the container that is meant.

        Raises:
            StatusError: 404 no such pod; 400 no such container, or no node yet.
        """
        entry = await self._context.lookup.fresh(resources.PODS, target.namespace, target.name)
        if entry is None:
            raise errors.not_found("pods", "", target.name)
        pod = entry.document()
        chosen = "" if target.subresource == "portforward" else choose_container(pod, container)
        name = (pod.get("spec") or {}).get("nodeName") or ""
        if not name:
            raise errors.bad_request(f"pod {target.name} does not have a host assigned")
        node = await self._context.lookup.get(resources.NODES, "", name)
        if node is None:
            raise errors.not_found("nodes", "", name)
        # A static pod has a different uid than its mirror pod.
        mirrored = (pod["metadata"].get("annotations") or {}).get(MIRROR, "")
        uid = mirrored if is_static_uid(mirrored) else pod["metadata"]["uid"]
        addresses = tuple(entry["ip"] for entry in (pod.get("status") or {}).get("podIPs") or ())
        return PodLocation(name, agent_address(node.document()), uid, chosen, addresses)


def choose_container(pod: Mapping[str, Any], requested: str) -> str:
    """The container that is asked for, or the pod's default, or its only one.

    Raises:
        StatusError: 400 when the container does not exist or the choice is ambiguous.
    """
    spec, name = pod.get("spec") or {}, pod["metadata"]["name"]
    names_by_field = {
        f: [c["name"] for c in spec.get(f) or ()] for f in ("containers", "initContainers", "ephemeralContainers")
    }
    everywhere = [n for listed in names_by_field.values() for n in listed]
    if requested:
        if requested not in everywhere:
            raise errors.bad_request(f"container {requested} is not valid for pod {name}")
        return requested
    default = (pod["metadata"].get("annotations") or {}).get(_DEFAULT_CONTAINER, "")
    if default in names_by_field["containers"]:
        return str(default)
    if len(names_by_field["containers"]) == 1:
        return str(names_by_field["containers"][0])
    text = (
        f"a container name must be specified for pod {name}, choose one of: [{' '.join(names_by_field['containers'])}]"
    )
    if names_by_field["initContainers"]:
        text += f" or one of the init containers: [{' '.join(names_by_field['initContainers'])}]"
    raise errors.bad_request(text)


def agent_address(node: Mapping[str, Any]) -> str:
    """`host:port` of a node's agent.

    Raises:
        StatusError: 503 when the node has not reported an address.
    """
    status = node.get("status") or {}
    port = ((status.get("daemonEndpoints") or {}).get("kubeletEndpoint") or {}).get("Port") or _DEFAULT_PORT
    for address in status.get("addresses") or ():
        if address.get("type") == "InternalIP":
            host = address.get("address", "")
            return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    raise errors.unavailable(f"node {node['metadata']['name']} has no InternalIP address")
