"""Converts the replica, placement and update settings in Swarm's `deploy:`."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping

from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from cli.compose.load.fields import Fields
from cli.compose.notes import Remark
from kybern.api.wellknown import LABEL_ARCH, LABEL_HOSTNAME, LABEL_OS
from kybern.document import Document

_CONSTRAINT = re.compile(r"\s*([\w./-]+)\s*(==|!=)\s*(.+?)\s*")
_KEYS = {"node.hostname": LABEL_HOSTNAME, "node.platform.os": LABEL_OS, "node.platform.arch": LABEL_ARCH}
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
FIELD_NOTES: Mapping[str, str] = {
    "rollback_config": "a rollback replaces pods as an update does",
    "endpoint_mode": Remark("it needs a network of the project"),
}


def place(pod: PodBuilder, deploy: Fields, selector: Mapping[str, str]) -> None:
    """Read `placement`: which nodes, and how pods are spread over them."""
    placement = deploy.section("placement")
    requirements = []
    for constraint in placement.texts("constraints"):
        match = _CONSTRAINT.fullmatch(constraint)
        key = _key(match[1]) if match else None
        if match is None or key is None:
            pod.note(
                "deploy.placement.constraints", f"{constraint!r}: write node.hostname==NAME or node.labels.KEY==VALUE"
            )
            continue
        value = ARCHITECTURES.get(match[3].strip("'\""), match[3].strip("'\""))
        requirements.append({"key": key, "operator": "In" if match[2] == "==" else "NotIn", "values": [value]})
    affinity: Document = {}
    if requirements:
        terms = {"nodeSelectorTerms": [{"matchExpressions": requirements}]}
        affinity["nodeAffinity"] = {"requiredDuringSchedulingIgnoredDuringExecution": terms}
    spread = []
    for preference in placement.sections("preferences"):
        name = preference.text("spread") or ""
        key = _key(name)
        if key is None:
            pod.note("deploy.placement.preferences", f"{name!r}: label the nodes, and write node.labels.NAME")
            continue
        spread.append(_spread(key, "ScheduleAnyway", selector, 1))
    max_per_node = placement.whole("max_replicas_per_node")
    if max_per_node == 1:
        affinity["podAntiAffinity"] = on_own_node(selector)
    elif max_per_node:
        pod.note(
            "deploy.placement.max_replicas_per_node", f"{max_per_node}: pods are spread evenly over the nodes instead"
        )
        spread.append(_spread(LABEL_HOSTNAME, "DoNotSchedule", selector, 1))
    pod.building.notes.leftovers(pod.service, placement, {}, "deploy.placement.")
    if affinity:
        pod.spec["affinity"] = affinity
    if spread:
        pod.spec["topologySpreadConstraints"] = spread


def on_own_node(selector: Mapping[str, str]) -> Document:
    """Return a term that keeps a service's pods on one node as an affinity, and apart as an anti-affinity."""
    term = {"topologyKey": LABEL_HOSTNAME, "labelSelector": {"matchLabels": dict(selector)}}
    return {"requiredDuringSchedulingIgnoredDuringExecution": [term]}


def is_one_per_node(pod: PodBuilder) -> bool:
    """Return whether two of the service's pods cannot run on one node, because of host ports or anti-affinity."""
    has_host_port = any("hostPort" in port for port in pod.container.get("ports", ()))
    return has_host_port or "hostNetwork" in pod.spec or "podAntiAffinity" in pod.spec.get("affinity", {})


def _key(name: str) -> str | None:
    """Return the node label for the key of a Swarm constraint, or None if there is none."""
    for prefix in ("node.labels.", "engine.labels."):
        if name.startswith(prefix):
            return name.removeprefix(prefix)
    return _KEYS.get(name)


def _spread(key: str, otherwise: str, selector: Mapping[str, str], skew: int) -> Document:
    labels = {"matchLabels": dict(selector)}
    return {"maxSkew": skew, "topologyKey": key, "whenUnsatisfiable": otherwise, "labelSelector": labels}


def strategy(pod: PodBuilder, deploy: Fields, replicas: int) -> Document:
    """Read `deploy.update_config`, and return the matching fields of a Deployment's spec."""
    update = deploy.section("update_config")
    parallel, order = update.whole("parallelism"), update.text("order")
    delay = update.duration("delay")
    for key in ("monitor", "max_failure_ratio", "failure_action"):
        goes_back = (key, value := update.take(key)) == ("failure_action", "rollback")
        if value is not None and not goes_back:
            pod.note(f"deploy.update_config.{key}", "a rollout stops by itself while new pods do not become ready")
        elif value is not None:
            pod.remark(
                f"deploy.update_config.{key}",
                "`kybern compose up` rolls back, unless a new image may have changed data",
            )
    pod.building.notes.leftovers(pod.service, update, {}, "deploy.update_config.")
    if order not in (None, "start-first", "stop-first"):
        raise ComposeError(f"{update.path}.order must be start-first or stop-first, not {order!r}")
    spec: Document = {"minReadySeconds": math.ceil(delay)} if delay else {}
    if parallel is None and order is None:
        return spec
    count = min(parallel or replicas, max(replicas, 1)) or 1
    first = order == "start-first"
    rolling = {"maxSurge": count if first else 0, "maxUnavailable": 0 if first else count}
    return {**spec, "strategy": {"type": "RollingUpdate", "rollingUpdate": rolling}}
