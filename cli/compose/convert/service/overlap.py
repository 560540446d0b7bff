"""Decides whether the old and the new pod of a service that writes data may run side by side in an update.

By default the old pod stops first, so that the data has one writer. With `deploy.update_config.order: start-first`, the
user says that two containers can share the files. `workload.py` calls `is_allowed` to choose between a Deployment and a
StatefulSet, and `place` for a service with one replica. A *guest* is another service that runs in the same pod.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping
from typing import Any

from cli.compose.convert.service import placement
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.notes import DataNote
from kybern.document import Document

_FIELD = "deploy.update_config"
# A service with one of these ports never overlaps, even with `order: start-first`. Docker Compose ignores `order`, so a
# file may set it for all services. A second database server on the same files would damage them, or wait for the first
# one's lock for ever.
_DATABASE_PORTS = {3306: "MySQL", 5432: "PostgreSQL", 5672: "RabbitMQ", 6379: "Redis", 27017: "MongoDB"}


def is_allowed(pod: PodBuilder, strategy: Document, replicas: int) -> bool:
    """Return whether a service that writes data asks for `start-first` and can have it.

    A note gives its update order.
    """
    if "strategy" not in strategy or not (pod.writes_to_volume or pod.writes_to_host):
        return False
    if not strategy["strategy"]["rollingUpdate"]["maxSurge"]:
        obstacle = "it writes to a volume or folder"
    else:
        obstacle = _obstacle(pod, replicas)
    if obstacle:
        pod.note(_FIELD, f"{obstacle}, so each old pod stops before a new one starts")
    else:
        pod.note(_FIELD, DataNote("start-first: in an update, the old and the new pod both write to its volumes"))
    return not obstacle


def suggest(pod: PodBuilder) -> None:
    """Add a note that suggests `order: start-first`, with which a site would survive a release that crashes."""
    update = (pod.definition.get("deploy") or {}).get("update_config") or {}
    has_choice = not update.get("order") and not _obstacle(pod, 1)
    if has_choice and (pod.writes_to_volume or pod.writes_to_host):
        text = (
            "it writes data, so it stops before its successor starts, and a release that crashes takes the site down. "
            "If two containers can share the files (uploads, but no database), "
            "add `deploy: {update_config: {order: start-first}}`"
        )
        pod.note(_FIELD, DataNote(text))


def _obstacle(pod: PodBuilder, replicas: int) -> str:
    if pod.devices:
        return "it has a device"
    if placement.is_one_per_node(pod):
        return "two of its pods cannot run on the node with its data"
    if pod.anonymous and replicas > 1:
        return "each replica has an anonymous volume of its own"
    if guest := next((each for each in pod.guests if each.writes_to_volume or each.writes_to_host), None):
        return f"{guest.service} writes data in the same pod"
    if database := next(filter(None, map(_DATABASE_PORTS.get, _ports(pod))), None):
        return f"it has the port of {database}, which cannot share its data"
    return ""


def _ports(pod: PodBuilder) -> Iterable[int]:
    yield from (port["containerPort"] for port in pod.container.get("ports", ()))
    yield from (number for number, _ in (pod.image.ports if pod.image is not None else ()))


def as_stop_first(new: Mapping[str, Any], old: Mapping[str, Any]) -> Document:
    """Return a copy of a new workload with the update order of the `old` one, so that the two can be compared.

    Stored (0.3.0): it ignored `start-first` for a service that writes data.
    """
    result = copy.deepcopy(dict(new))
    pod, before = (each["spec"]["template"]["spec"] for each in (result, old))
    has_folder = any("hostPath" in volume for volume in before.get("volumes", ()))
    was_overruled = old["kind"] == "StatefulSet" or (has_folder and old["spec"].get("strategy") == {"type": "Recreate"})
    if was_overruled and new["spec"].get("strategy", {}).get("rollingUpdate", {}).get("maxSurge"):
        del result["spec"]["strategy"]
        result["spec"] |= {key: value for key, value in old["spec"].items() if key == "strategy"}
        affinity = {key: value for key, value in pod.pop("affinity", {}).items() if key != "podAffinity"}
        affinity |= {key: value for key, value in before.get("affinity", {}).items() if key == "podAntiAffinity"}
        pod |= {"affinity": affinity} if affinity else {}
        if old["kind"] == "StatefulSet" and "hostname" in pod:
            pod.setdefault("hostnameOverride", pod["hostname"])
    return result


def place(pod: PodBuilder, selector: Mapping[str, str], *, overlaps: bool) -> None:
    """Add the affinity that says on which node the replacement of a service's only pod may start."""
    if overlaps:
        # Keep both pods on one node. Even a volume that several nodes can reach may be mountable by only one at a time.
        pod.spec.setdefault("affinity", {})["podAffinity"] = placement.on_own_node(selector)
    elif pod.writes_to_host:
        # Keep a second writer off the node until the old pod is gone. The update strategy does that only in a rollout,
        # not when a pod is deleted.
        pod.spec.setdefault("affinity", {})["podAntiAffinity"] = placement.on_own_node(selector)
