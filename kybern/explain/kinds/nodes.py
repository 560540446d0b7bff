"""Why a node does not run pods, and why it cannot be drained."""

from __future__ import annotations

import shlex

from kybern.api import selectors
from kybern.api.helpers.node_claims import Twin, claim_of, twin_of
from kybern.api.kinds.policy import POD_DISRUPTION_BUDGETS
from kybern.api.resources import PODS
from kybern.api.types import Node, Pod
from kybern.explain.cluster_state import AnyObject, ClusterState
from kybern.explain.formatting import ago, count, ref, sentence, several
from kybern.explain.model import Diagnosis, Finding, Next, broken, fine

_PRESSURES = {
    "MemoryPressure": "memory", "DiskPressure": "disk space", "PIDPressure": "process numbers",
}  # fmt: skip


def explain_node(world: ClusterState, node: Node) -> Diagnosis:
    """The verdict on a node."""
    own = _own_state(world, node)
    twin = twin_of(node.metadata.annotations)
    if twin is None:
        return own
    says = own.says if own.findings else "is ready, but a second machine has its name"
    return broken(ref(node, "Node"), says, *own.findings, _twin(node, twin))


def _twin(node: Node, twin: Twin) -> Finding:
    claim = claim_of(node.metadata.annotations)
    both = f"The machine at {node.internal_ip} is node {node.name}, and the one at {twin.address} has that name too"
    if twin.asks == (claim.generation if claim else 0):
        cause = f"{both}: it starts no pods, and takes over if the masters find the first one lost."
        step = Next(
            f"If it is not meant to replace the first, run on {twin.address}", "sudo systemctl stop kybern-node"
        )
        return Finding("NodeContested", cause, step)
    cause = f"{both}: it is refused, and runs no pods."
    text = (
        f"Switch the second machine off, or join it with another name; to make it node {node.name}, switch the first "
        "one off and join it with this name. For the command that joins it"
    )
    return Finding("DuplicateNode", cause, Next(text, "sudo kybern token create"))


def _own_state(world: ClusterState, node: Node) -> Diagnosis:
    about = ref(node, "Node")
    ready = next((c for c in node.status.conditions if c.type == "Ready"), None)
    if ready is None:
        cause = f"Node {node.name} has never reported ready."
        step = Next("On that machine, check that the agent is running", "systemctl status kybern-node")
        return broken(about, "has not reported yet", Finding("NodeNeverReady", cause, step))
    lasts = ago(ready.last_transition_time, world.now)
    if ready.status == "Unknown":
        cause = (
            f"The masters have heard nothing from node {node.name} for {lasts}: "
            "the machine is off, cut off from the network, or its agent is not running."
        )
        step = Next("Check that the machine is reachable, then run on it", "systemctl status kybern-node")
        return broken(about, "is lost", Finding("NodeLost", cause, step))
    if not ready.true:
        cause = f"Node {node.name} reports that it cannot run pods: {sentence(ready.message or ready.reason)}."
        step = Next("On that machine, fix the reported problem", "systemctl status kybern-node docker containerd")
        return broken(about, f"has not been ready for {lasts}", Finding("NodeNotReady", cause, step))
    pressed = [c for c in node.status.conditions if c.type in _PRESSURES and c.true]
    if pressed:
        what = several([_PRESSURES[c.type] for c in pressed])
        message = sentence(pressed[0].message)
        cause = f"Node {node.name} is running out of {what}, so it takes no new pods and evicts some: {message}."
        step = Next("See what uses it, and free or add some", f"kubectl describe node {node.name}")
        return broken(about, f"is running out of {what}", Finding("NodePressure", cause, step))
    if node.spec.unschedulable:
        return _cordoned(world, node)
    return fine(about, "is ready")


def _cordoned(world: ClusterState, node: Node) -> Diagnosis:
    """Explain a cordoned node and what blocks its drain."""
    about = ref(node, "Node")
    pods = [p for p in world.find(PODS, Pod, fields=f"spec.nodeName={node.name}") if not p.finished and not _stays(p)]
    held = [f for p in _one_per_owner(pods) if (f := _budget(world, p)) is not None]
    if held:
        return broken(about, f"is cordoned, and still runs {count(len(pods), 'pod')}", *held)
    cause = f"Node {node.name} was cordoned (`kubectl cordon` or `drain`), so it takes no new pods."
    step = Next("To schedule pods there again", f"kubectl uncordon {node.name}")
    return broken(about, "is cordoned", Finding("NodeCordoned", cause, step))


def _stays(pod: Pod) -> bool:
    return pod.controller is not None and pod.controller.kind in ("DaemonSet", "Node")


def _one_per_owner(pods: list[Pod]) -> list[Pod]:
    by_owner: dict[str, Pod] = {}
    for pod in pods:
        by_owner.setdefault(pod.controller.uid if pod.controller else pod.uid, pod)
    return list(by_owner.values())[:20]


def _budget(world: ClusterState, pod: Pod) -> Finding | None:
    """The disruption budget that keeps a pod from being evicted."""
    for budget in world.find(POD_DISRUPTION_BUDGETS, AnyObject, pod.namespace):
        selector = selectors.from_label_selector(budget.wanted.get("selector"))
        if selector is None or not selector.matches(pod.metadata.labels) or budget.found.get("disruptionsAllowed", 0):
            continue
        cause = (
            f"Pod {pod.name} cannot be evicted: the disruption budget {budget.name} currently allows no disruptions."
        )
        step = Next("See why it allows none", f"kybern why pdb/{shlex.quote(budget.name)} -n {pod.namespace}")
        return Finding("BudgetHolds", cause, step, ref(budget))
    return None
