"""Converts the replica, placement and update settings in Swarm's `deploy:`."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping

from kybern.compose.errors import ComposeError
from kybern.compose.fields import Fields
from kybern.compose.pods import Pod
from kybern.compose.text import Document

_CONSTRAINT = re.compile(r"\s*([\w./-]+)\s*(==|!=)\s*(.+?)\s*")
_HOST = "kubernetes.io/hostname"
_KEYS = {"node.hostname": _HOST, "node.platform.os": "kubernetes.io/os", "node.platform.arch": "kubernetes.io/arch"}
_MACHINES = {"x86_64": "amd64", "aarch64": "arm64"}
KNOWN: Mapping[str, str] = {
    "rollback_config": "`kubectl rollout undo` brings the last version back",
    "endpoint_mode": "",
}


def place(pod: Pod, deploy: Fields, selector: Mapping[str, str]) -> None:
    """Read `placement`: which nodes, and how pods are spread over them."""
    placement = deploy.section("placement")
    wanted = []
    for constraint in placement.texts("constraints"):
        match = _CONSTRAINT.fullmatch(constraint)
        key = _key(match[1]) if match else None
        if match is None or key is None:
            pod.note(
                "deploy.placement.constraints", f"{constraint!r}: label the nodes, and write node.labels.NAME==VALUE"
            )
            continue
        value = _MACHINES.get(match[3].strip("'\""), match[3].strip("'\""))
        wanted.append({"key": key, "operator": "In" if match[2] == "==" else "NotIn", "values": [value]})
    affinity: Document = {}
    if wanted:
        terms = {"nodeSelectorTerms": [{"matchExpressions": wanted}]}
        affinity["nodeAffinity"] = {"requiredDuringSchedulingIgnoredDuringExecution": terms}
    spread = []
    for preference in placement.sections("preferences"):
        name = preference.text("spread") or ""
        key = _key(name)
        if key is None:
            pod.note("deploy.placement.preferences", f"{name!r}: label the nodes, and write node.labels.NAME")
            continue
        spread.append(_spread(key, "ScheduleAnyway", selector, 1))
    most = placement.whole("max_replicas_per_node")
    if most == 1:
        term = {"topologyKey": _HOST, "labelSelector": {"matchLabels": dict(selector)}}
        affinity["podAntiAffinity"] = {"requiredDuringSchedulingIgnoredDuringExecution": [term]}
    elif most:
        pod.note("deploy.placement.max_replicas_per_node", f"{most}: pods are spread evenly over the nodes instead")
        spread.append(_spread(_HOST, "DoNotSchedule", selector, 1))
    pod.building.notes.leftovers(pod.service, placement, {}, "deploy.placement.")
    if affinity:
        pod.spec["affinity"] = affinity
    if spread:
        pod.spec["topologySpreadConstraints"] = spread


def _key(name: str) -> str | None:
    """The node label for a Swarm constraint key."""
    for prefix in ("node.labels.", "engine.labels."):
        if name.startswith(prefix):
            return name.removeprefix(prefix)
    return _KEYS.get(name)


def _spread(key: str, otherwise: str, selector: Mapping[str, str], skew: int) -> Document:
    labels = {"matchLabels": dict(selector)}
    return {"maxSkew": skew, "topologyKey": key, "whenUnsatisfiable": otherwise, "labelSelector": labels}


def strategy(pod: Pod, deploy: Fields, replicas: int) -> Document:
    """Read `update_config`; fields of a Deployment's spec."""
    update = deploy.section("update_config")
    parallel, order = update.whole("parallelism"), update.text("order")
    delay = update.duration("delay")
    for key in ("monitor", "max_failure_ratio", "failure_action"):
        if update.take(key) is not None:
            pod.note(f"deploy.update_config.{key}", "a rollout stops by itself while new pods do not become ready")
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
