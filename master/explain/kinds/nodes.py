"""Why a node does not run pods, and why it cannot be drained."""

from __future__ import annotations

from datetime import datetime, timedelta

from kybern import reasons
from kybern.api import selectors
from kybern.api.helpers.cloud import is_reported_off
from kybern.api.kinds.policy import POD_DISRUPTION_BUDGETS
from kybern.api.records.nodes import node_findings, reboots
from kybern.api.records.nodes.node_claims import Twin, claim_of, twin_of
from kybern.api.resources import PODS
from kybern.api.types import Node, Pod
from kybern.api.types.ingresses import proxy_problem
from kybern.explain.model import Diagnosis, State, also, broken, fine
from kybern.findings import Finding, Next, Ref, Severity
from kybern.formatting import ago, command_line, count, ref, sentence, several
from kybern.struct import replace
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds import cloud

# A node renews its certificate when this much time is left.
_SHORTEST_CERTIFICATE = timedelta(days=120)
# A pod that its node has not picked up after this time is not just slow.
UNTOUCHED = timedelta(seconds=30)
_PRESSURES = {
    "MemoryPressure": "memory", "DiskPressure": "disk space", "PIDPressure": "process numbers",
}  # fmt: skip


def explain_node(world: ClusterState, node: Node) -> Diagnosis:
    """The verdict on a node."""
    verdict = node_health(node, world.now)
    if verdict.state is State.FINE and (idle := _takes_up_no_pods(world, node)) is not None:
        return also(idle, verdict.findings)
    if verdict.state is State.FINE and node.spec.unschedulable:
        return also(_cordoned(world, node), verdict.findings)
    return verdict


def _takes_up_no_pods(world: ClusterState, node: Node) -> Diagnosis | None:
    """The verdict on a node that has stopped taking up its pods. Its agent may be unable to say so itself."""
    pods = (p for p in world.find(PODS, Pod, fields=f"spec.nodeName={node.name}") if not p.deleting)
    waits = [(world.now - _bound_at(pod, world.now), pod) for pod in pods]
    taken_up = min((wait for wait, pod in waits if not _is_untouched(pod)), default=timedelta.max)
    ignored = sorted(str(pod.key) for wait, pod in waits if _is_untouched(pod) and UNTOUCHED < wait < taken_up)
    if not ignored:
        return None
    cause = f"The agent of node {node.name} has not picked up pod {several(ignored)}, nor any pod since."
    step = Next("On that machine, read the agent's log", "journalctl -u kybern-node", node.name)
    return broken(
        ref(node, "Node"), "is said to be ready, but starts no pods", Finding(reasons.NODE_SILENT, cause, step)
    )


def _bound_at(pod: Pod, now: datetime) -> datetime:
    scheduled = pod.condition("PodScheduled")
    return (scheduled.last_transition_time if scheduled else None) or pod.metadata.creation_timestamp or now


def _is_untouched(pod: Pod) -> bool:
    """Whether a pod's node has not written anything about it."""
    return pod.status.phase in ("", "Pending") and not pod.status.container_statuses and not pod.status.start_time


def node_health(node: Node, now: datetime) -> Diagnosis:
    """The verdict on a node from its own document. Being cordoned is no fault."""
    about = ref(node, "Node")
    own = [finding for finding in published(node) if finding.object == about]
    says, general = _state(node, now)
    # The agent's own findings name the cause of a condition.
    pressed = general is not None and general.reason == reasons.NODE_PRESSURE
    explained = any(f.reason == reasons.DISK_FILLING if pressed else f.severity is Severity.CRITICAL for f in own)
    if general is None:
        verdict = _with_proxy(node, fine(about, says))
    else:
        verdict = broken(about, says, *(() if explained and not is_lost(node) else (general,)))
    twin = twin_of(node.metadata.annotations)
    if twin is not None:
        says = verdict.says if verdict.state is State.BROKEN else "is ready, but a second machine has its name"
        verdict = broken(about, says, *verdict.findings, _twin(node, twin))
    return also(verdict, [*own, *cloud.of_node(node, now)])


def is_lost(node: Node) -> bool:
    """Whether the masters have stopped hearing from it."""
    return any(c.type == "Ready" and c.status == "Unknown" for c in node.status.conditions)


def published(node: Node) -> list[Finding]:
    """What a node's agent reports. Of a lost one's last report only its certificate counts, which may be the cause."""
    findings = list(map(_with_other_end, node_findings.findings_of(node.name, node.metadata.annotations)))
    return [f for f in findings if f.reason in reasons.ABOUT_CERTIFICATE] if is_lost(node) else findings


def _with_other_end(finding: Finding) -> Finding:
    """A broken path between two nodes is blamed on one of them, and the fault may as well be the other's."""
    if finding.reason != reasons.POD_NETWORK_BROKEN or not finding.details:
        return finding
    return replace(finding, affected=(Ref("Node", finding.details[0]),))


def _with_proxy(node: Node, verdict: Diagnosis) -> Diagnosis:
    step = Next("On that machine, read the agent's log", "journalctl -u kybern-node", node.name)
    if problem := proxy_problem(node):
        cause = f"The Ingress proxy of node {node.name} does not listen: {sentence(problem)}."
        verdict = also(verdict, [Finding(reasons.INGRESS_PROXY_DOWN, cause, step, severity=Severity.WARNING)])
    return verdict


def _twin(node: Node, twin: Twin) -> Finding:
    claim = claim_of(node.metadata.annotations)
    both = f"The machine at {node.internal_ip} is node {node.name}, and the one at {twin.address} has that name too"
    if twin.asks == (claim.generation if claim else 0):
        cause = f"{both}: it starts no pods, and takes over if the masters find the first one lost."
        step = Next(
            f"If it is not meant to replace the first, run on {twin.address}",
            "sudo systemctl stop kybern-node",
            twin.address,
        )
        return Finding(reasons.NODE_CONTESTED, cause, step)
    cause = f"{both}: it is refused, and runs no pods."
    text = (
        f"Switch the second machine off, or join it with another name; to make it node {node.name}, switch the first "
        "one off and join it with this name. For the command that joins it"
    )
    return Finding(reasons.DUPLICATE_NODE, cause, Next(text, "kybern token create"))


def _state(node: Node, now: datetime) -> tuple[str, Finding | None]:
    """What its conditions say, in words and as a finding."""
    ready = next((c for c in node.status.conditions if c.type == "Ready"), None)
    if ready is None:
        cause = f"Node {node.name} has never reported ready."
        step = Next("On that machine, check that the agent is running", "systemctl status kybern-node", node.name)
        return "has not reported yet", Finding(reasons.NODE_NEVER_READY, cause, step)
    lasts = ago(ready.last_transition_time, now)
    if ready.status == "Unknown":
        cause = (
            f"The masters have heard nothing from node {node.name} for {lasts}: "
            "the machine is off, cut off from the network, or its agent is not running."
        )
        step = Next("Check that the machine is reachable, then run on it", "systemctl status kybern-node", node.name)
        if ready.last_heartbeat_time is not None and now - ready.last_heartbeat_time > _SHORTEST_CERTIFICATE:
            cause += (
                f" It last reported {ago(ready.last_heartbeat_time, now)} ago, so its certificate may have expired."
            )
            step = Next("Start the machine. This gives it a new certificate, from your computer", "kybern cluster up")
        if is_reported_off(node):
            cause = f"Node {node.name} has been silent for {lasts}, and the cloud reports that its machine is off."
            step = Next("Start the machine in the cloud, and see it come back", f"kubectl get node {node.name} --watch")
        # Whoever cordons a node expects it to go away.
        severity = Severity.WARNING if node.spec.unschedulable else Severity.CRITICAL
        return "is lost", Finding(reasons.NODE_LOST, cause, step, severity=severity)
    if not ready.true:
        cause = f"Node {node.name} reports that it cannot run pods: {sentence(ready.message or ready.reason)}."
        step = Next(
            "On that machine, fix the reported problem", "systemctl status kybern-node docker containerd", node.name
        )
        return f"has not been ready for {lasts}", Finding(reasons.NODE_NOT_READY, cause, step)
    pressed = [c for c in node.status.conditions if c.type in _PRESSURES and c.true]
    if pressed:
        what = several([_PRESSURES[c.type] for c in pressed])
        message = sentence(pressed[0].message)
        # Only this condition proves that the node has a threshold for evictions.
        evicts = " and evicts some" if any(c.type == "MemoryPressure" for c in pressed) else ""
        cause = f"Node {node.name} is running out of {what}, so it takes no new pods{evicts}: {message}."
        step = Next("See what uses it, and free or add some", f"kubectl describe node {node.name}")
        return f"is running out of {what}", Finding(reasons.NODE_PRESSURE, cause, step)
    return "is ready", None


def _cordoned(world: ClusterState, node: Node) -> Diagnosis:
    """Explain a cordoned node and what blocks its drain."""
    about = ref(node, "Node")
    pods = [
        p
        for p in world.find(PODS, Pod, fields=f"spec.nodeName={node.name}")
        if not p.finished and not stays_in_drain(p)
    ]
    held = [f for p in _one_per_owner(pods) if (f := _budget(world, p)) is not None]
    if held:
        return broken(about, f"is cordoned, and still runs {count(len(pods), 'pod')}", *held)
    cause = f"Node {node.name} was cordoned (`kubectl cordon` or `drain`), so it takes no new pods."
    step = Next("To schedule pods there again", f"kubectl uncordon {node.name}")
    if reboots.CHANGES in node.metadata.annotations:
        cause = f"Node {node.name} is being rebooted, and takes no new pods until it is back."
        step = Next("See the reboot's progress", "kybern cluster reboot --watch")
    return broken(about, "is cordoned", Finding(reasons.NODE_CORDONED, cause, step))


def stays_in_drain(pod: Pod) -> bool:
    """Whether `kubectl drain` leaves a pod where it is."""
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
        step = Next(
            "See why the budget allows no disruptions",
            command_line("kybern", "why", f"pdb/{budget.name}", "-n", pod.namespace),
        )
        return Finding(reasons.BUDGET_HOLDS, cause, step, ref(budget))
    return None
