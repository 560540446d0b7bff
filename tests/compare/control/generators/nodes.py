"""Where pods are placed, whom they preempt, and what becomes of them when their node changes.

Kubernetes breaks ties at random, so a pod here fits one node at most, and no two victims have the same priority.
"""

from __future__ import annotations

from typing import Any

from kybern.document import Document
from tests.compare.control.generators.script import ON_OWN_NODES, OWN, OWN_TAINT, WEB, Script, pod_spec, workload

_ZONE, _HOST = "topology.kubernetes.io/zone", "kubernetes.io/hostname"
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def _requirement(s: Script, key: str, values: list[str], *more: str) -> Document:
    operator = s.one("In", "In", "NotIn", "Exists", "DoesNotExist", *more)
    return {"key": key, "operator": operator, **({} if "Exist" in operator else {"values": [s.choice(values)]})}


def _on(node: str, cpu: str = "0", **fields: Any) -> Document:
    spec = pod_spec(container={"resources": {"requests": {"cpu": cpu}}}) | ON_OWN_NODES | fields
    return spec | {"nodeSelector": {OWN: "$NS", _HOST: f"$NS-{node}"}}


def placement(s: Script) -> None:
    """Pods that may go only to the node `a`, while those on `b` count for their affinities and their spread."""
    s.node("a", **{_ZONE: "$NS-1"}, **s.some(0.7, cores=["4", "16", "many"]))
    s.hurry()
    s.node("b", **s.some(0.8, **{_ZONE: ["$NS-1", "$NS-2", "$NS-2"]}))

    def term() -> Document:
        selector = s.one({"matchLabels": WEB}, {"matchExpressions": [_requirement(s, "tier", ["x", "y"])]})
        own = {"matchLabels": {"kubernetes.io/metadata.name": s.one("$NS", "none")}}
        scope = s.some(0.15, namespaces=[["$NS"], ["none"]], namespaceSelector=[own])
        return {"labelSelector": selector, "topologyKey": s.one(_ZONE, _HOST), **scope}

    def labels() -> Document:
        return {"labels": s.some(0.7, app=["web"], tier=["x", "y"])}

    for name in "uvw"[: s.randint(1, 3)]:
        anti = s.some(0.25, affinity=[{"podAntiAffinity": {_REQUIRED: [term()]}}])
        s.create("Pod", name, labels(), spec=pod_spec(nodeName=f"$NS-{s.choice('ab')}", **anti) | ON_OWN_NODES)
    s.pods("ready")

    def by_node() -> Document:
        by_name = {"matchFields": [{"key": "metadata.name", "operator": s.one("In", "NotIn"), "values": ["$NS-b"]}]}
        by_label = [{"matchExpressions": [_requirement(s, "cores", ["4", "8"], "Gt", "Lt")]} for _ in range(2)]
        terms = s.sample([*by_label, by_name, {}], s.randint(1, 2))
        return {"affinity": {"nodeAffinity": {_REQUIRED: {"nodeSelectorTerms": terms}}}}

    def by_pods() -> Document:
        return {"affinity": {s.one("podAffinity", "podAntiAffinity"): {_REQUIRED: [term()]}}}

    def by_spread() -> Document:
        spread = {"maxSkew": s.one(1, 1, 2), "topologyKey": _ZONE, "whenUnsatisfiable": "DoNotSchedule"}
        # The taints keep out the nodes of other scenarios.
        spread |= {"labelSelector": {"matchLabels": WEB}, "nodeAffinityPolicy": "Ignore", "nodeTaintsPolicy": "Honor"}
        spread |= s.some(0.3, minDomains=[3], nodeAffinityPolicy=["Honor"])
        return {"topologySpreadConstraints": [spread]}

    s.create("Pod", "p", labels(), spec=_on("a", **s.one(by_node, by_pods, by_pods, by_spread, by_spread)()))
    s.repeat(
        1, 3, lambda: s.delete(f"Pod/{s.choice('uv')}", gracePeriodSeconds=0),
        lambda: s.label(f"Pod/{s.choice('uv')}", app=s.one("web", None), tier=s.one("x", "y")),
        lambda: s.label("Node/$NS-a", cores=s.one("4", "8", "32", None)),
    )  # fmt: skip


def preemption(s: Script) -> None:
    s.node("a", cpu="3")
    for name, value in (("low", -3), ("middle", -2), ("high", -1), ("top", s.one(-2, 10, 10))):
        s.hurry()
        s.create("PriorityClass", f"$NS-{name}", value=value)
    s.steps[-1]["settle"] = True
    for name in s.sample(["low", "middle", "high"], 3):
        spec = _on("a", s.one("500m", "1", "1"), priorityClassName=f"$NS-{name}")
        s.create("Pod", name, s.some(labels=[WEB]), spec=spec)
        s.hurry()
    s.steps[-1]["settle"] = True
    s.pods("ready")
    if s.chance():
        budget = {"selector": {"matchLabels": WEB}, "minAvailable": s.one(1, 2, 3)}
        s.create("PodDisruptionBudget", "web", spec=budget)
    s.create("Pod", "new", spec=_on("a", s.one("1", "1500m", "2500m", "4"), priorityClassName="$NS-top"))
    s.pods("gone")
    s.table("Pod")


def node_life(s: Script) -> None:
    node = "Node/$NS-a"
    s.node("a")
    tolerations = [
        {"key": "example.com/t", "operator": "Exists", **s.some(effect=["NoExecute", "NoSchedule"])},
        {"key": "example.com/t", "value": s.one("1", "2"), "effect": "NoExecute"},
        {"key": "example.com/t", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": s.one(0, 9999)},
    ]
    for name in "ab":
        own = [*ON_OWN_NODES["tolerations"], *s.sample(tolerations, s.one(0, 1, 1))]
        s.create("Pod", name, spec=_on("a", tolerations=own))
    s.pods("ready")

    def pressure() -> None:
        kind = s.one("MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable")
        condition = {"type": kind, "status": s.one("True", "True", "False")}
        s.patch(f"{node}/status", {"status": {"conditions": [condition]}}, type="strategic")

    def taint() -> None:
        s.spec(node, taints=[OWN_TAINT, {"key": "example.com/t", "value": "1", "effect": "NoExecute"}])

    s.repeat(1, 3, pressure, pressure, lambda: s.spec(node, unschedulable=s.chance(0.7)))
    s.create("Pod", "late", spec=_on("a", s.one("0", "100m")))
    if s.chance(0.6):
        s.spec(node, unschedulable=False)
        taint()
        s.pods("gone")
    elif s.chance():
        s.create("DaemonSet", "web", spec=workload(ON_OWN_NODES | s.some(hostNetwork=[True])))
    s.table(node, "Pod")
