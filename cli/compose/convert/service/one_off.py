"""Builds the pod for a one-off command or task, with a service's image, variables, volumes and networks. Pure."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any

from cli.compose import naming
from cli.compose.convert.service import behind_ingress
from cli.compose.errors import ComposeError
from kybern.api.records.backups import volume_transfers
from kybern.api.records.compose import like_docker
from kybern.document import Document
from kybern.struct import replace

_HOOKS = (
    volume_transfers.PRE_HOOK,
    volume_transfers.POST_HOOK,
    volume_transfers.HOOK_CONTAINER,
    volume_transfers.HOOK_TIMEOUT,
)


def template(workload: Mapping[str, Any], service: str, user: str = "") -> Document:
    """Return a one-off pod's template from a workload. `service` is a DNS label, and `user` is as in `user:`.

    No Service or published port leads to the pod, but the service's network restrictions apply to it.

    Raises ComposeError if the service shares another's network, such as a VPN's, which a separate pod would escape.
    """
    name = workload["metadata"]["name"]
    if service != name:
        raise ComposeError(f"{service} has the network of {name}, which a further container of it cannot join")
    pod: Document = copy.deepcopy(workload["spec"]["template"])
    metadata, spec = pod["metadata"], pod["spec"]
    behind_ingress.undo(spec)
    container = next(each for each in spec["containers"] if each["name"] == service)
    for key in ("ports", "readinessProbe", "livenessProbe"):
        container.pop(key, None)
    volumes = [
        {"name": volume, "persistentVolumeClaim": {"claimName": f"{volume}-{name}-0"}}
        for volume in (each["metadata"]["name"] for each in workload["spec"].get("volumeClaimTemplates", ()))
    ]
    mounted = {mount["name"] for mount in container.get("volumeMounts", ())}
    volumes = [volume for volume in (*spec.pop("volumes", ()), *volumes) if volume["name"] in mounted]
    affinity = {key: value for key, value in spec.pop("affinity", {}).items() if key == "nodeAffinity"}
    spec.pop("topologySpreadConstraints", None)
    spec |= {key: value for key, value in (("volumes", volumes), ("affinity", affinity)) if value}
    spec |= {"containers": [container], "restartPolicy": "Never"}
    kept = (naming.PROJECT, naming.NETWORK, naming.SHARED_NETWORK)
    labels = {key: value for key, value in metadata["labels"].items() if key.startswith(kept)}
    annotations = {key: value for key, value in metadata.get("annotations", {}).items() if key not in _HOOKS}
    request = like_docker.of_annotations(annotations)
    own = request.containers.get(service, like_docker.ContainerRequest())
    own = replace(own, health=like_docker.HealthOptions(disabled=True))
    if user:
        own = run_as(container, own, user)
    tmpfs = {volume: options for volume, options in request.tmpfs.items() if volume in mounted}
    devices = {volume: access for volume, access in request.devices.items() if volume in mounted}
    annotations[like_docker.ANNOTATION] = like_docker.encode(like_docker.PodRequest({service: own}, tmpfs, devices))
    return {"metadata": {"labels": {**labels, naming.ONE_OFF: service}, "annotations": annotations}, "spec": spec}


# User and group names that have the same id in all common images.
_KNOWN_IDS = {"root": "0", "nobody": "65534", "nogroup": "65534"}


def run_as(container: Document, request: like_docker.ContainerRequest, user: str) -> like_docker.ContainerRequest:
    """Set a container's user to `NAME[:GROUP]`, in place.

    Returns its request, with the names for the node to resolve.
    """
    name, _, group = (_KNOWN_IDS.get(part, part) for part in user.partition(":"))
    context = container.setdefault("securityContext", {})
    for key in ("runAsUser", "runAsGroup", "runAsNonRoot"):
        context.pop(key, None)
    if name.isdecimal():
        context["runAsUser"] = int(name)
    elif name:
        # A node that does not know the request ignores the name, and must then not run the container as root.
        context["runAsNonRoot"] = True
    if group.isdecimal():
        context["runAsGroup"] = int(group)
    return replace(request, user="" if name.isdecimal() else name, group="" if group.isdecimal() else group)
