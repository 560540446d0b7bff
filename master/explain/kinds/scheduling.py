"""Why a pod is unschedulable: rules out nodes, one reason at a time, until none is left."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from kybern.api import quantity, wellknown
from kybern.api.helpers.cloud import CLOUD_SHUTDOWN
from kybern.api.helpers.pods.node_affinity import matches, matches_node_affinity
from kybern.api.helpers.pods.pod_requests import amount_of, total_requests
from kybern.api.helpers.pods.tolerations import tolerated
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.resources import NODES
from kybern.api.types import Node, Pod, Taint
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.findings import Finding, Next, Ref
from kybern.formatting import argument, count, labels, sentence, several, size
from kybern.reasons import (
    AFFINITY,
    ANTI_AFFINITY,
    LARGER_THAN_ANY_NODE,
    NO_NODES,
    NO_ROOM,
    NO_VOLUME,
    NODE_SELECTOR_MATCHES_NONE,
    NODES_CORDONED,
    NODES_FULL,
    NODES_NOT_READY,
    PORT_TAKEN,
    SCHEDULING_FAILS,
    TAINT_NOT_TOLERATED,
    TOPOLOGY_SPREAD,
    UNSCHEDULABLE,
    VOLUME_ELSEWHERE,
    VOLUME_NOT_BOUND,
    FindingReason,
)
from kybern.struct import replace
from master.explain import messages
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds.admission import by_admission
from master.explain.kinds.volumes import claims_of
from master.explain.owners import edit, set_in

_PART = r"^(?P<number>\d+) (?P<text>.+)$"
# How the scheduler says that something else than the choice of a node has failed.
_FAILURE = r"^not bound to |a plugin failed: "
_HINDERING = ("NoSchedule", "NoExecute")
# Taints that the cluster itself puts on nodes.
# Taints that follow from a node's conditions. Tolerating or removing one cures nothing.
_SICK = {
    wellknown.TAINT_NOT_READY: "not ready",
    wellknown.TAINT_UNREACHABLE: "not ready",
    wellknown.TAINT_NETWORK_UNAVAILABLE: "without a pod network",
    wellknown.TAINT_MEMORY_PRESSURE: "low on memory",
    wellknown.TAINT_DISK_PRESSURE: "low on disk space",
    wellknown.TAINT_PID_PRESSURE: "low on process IDs",
    CLOUD_UNINITIALIZED: "waiting for the cloud's controller",
    CLOUD_SHUTDOWN: "switched off",
}

# Explanations and remedies for the scheduler's other reasons, by prefix.
_RULES: Mapping[str, tuple[FindingReason, str, str]] = {
    "node(s) didn't match pod anti-affinity rules": (
        ANTI_AFFINITY, "its anti-affinity keeps it off every node that has such a pod already",
        "Add a node, ask for fewer replicas, or make the rule preferred instead of required",
    ),
    "node(s) didn't satisfy existing pods anti-affinity rules": (
        ANTI_AFFINITY, "the anti-affinity of existing pods excludes it",
        "Add a node, or relax the other pods' anti-affinity",
    ),
    "node(s) didn't match pod affinity rules": (
        AFFINITY, "its pod affinity matches no running pods",
        "Start those pods, or fix the labels in podAffinity",
    ),
    "node(s) didn't match pod topology spread constraints": (
        TOPOLOGY_SPREAD, "its topologySpreadConstraints allow no more pods there",
        "Add a node in another zone, raise maxSkew, or set whenUnsatisfiable to ScheduleAnyway",
    ),
    "node(s) didn't have free ports for the requested pod ports": (
        PORT_TAKEN, "its host port is in use on every node",
        "Use a Service instead of hostPort, or ask for fewer replicas",
    ),
    "node(s) didn't match PersistentVolume's node affinity": (
        VOLUME_ELSEWHERE, "its volume is on a node where it cannot run",
        "The volume's node must exist, be ready, and fit what the pod asks for. An administrator sees it with",
    ),
    "node(s) didn't find available persistent volumes to bind": (
        NO_VOLUME, "no free volume fits its claim",
        "Create a matching PersistentVolume, or use a storage class that provisions one",
    ),
    "node(s) did not have enough free storage": (
        NO_VOLUME, "the storage driver has no room for its claim",
        "Ask for less, or give the driver more space: `kubectl get csistoragecapacities --all-namespaces`",
    ),
    "Too many pods": (NODES_FULL, "every node is at its pod limit", "Add a node"),
}  # fmt: skip


def explain_unschedulable(world: ClusterState, pod: Pod, message: str, where: Ref) -> Finding:
    """Why a pod gets no node. `message` is the scheduler's."""
    scheduled = pod.condition("PodScheduled")
    failed = bool(messages.search(_FAILURE, message)) or (
        scheduled is not None and scheduled.reason == "SchedulerError"
    )
    if failed and (finding := by_admission(message, where)) is not None:
        return finding
    if "persistentvolumeclaim" in message.lower() or (failed and messages.search(r"\b(persistent)?volumes? ", message)):
        return Finding(
            VOLUME_NOT_BOUND, f"The pod's volume is not ready yet: {_told(message)}.", edit(where, "Fix the claim")
        )
    if failed:
        step = Next("Repair what fails, such as an extender; the scheduler keeps trying", "kybern status")
        return Finding(SCHEDULING_FAILS, f"The scheduler fails to place the pod: {_told(message)}.", step)
    nodes = world.find(NODES, Node)
    if not nodes:
        if world.may_find(NODES):
            step = Next(
                "Add a node with `kybern cluster add`, or with the line that this prints", "kybern token create"
            )
            return Finding(NO_NODES, "The cluster has no node.", step)
        return _by_message(message, where)
    return _funnel(pod, nodes, where) or _at_volumes(world, pod, nodes, message, where) or _by_message(message, where)


def _at_volumes(world: ClusterState, pod: Pod, nodes: Sequence[Node], message: str, where: Ref) -> Finding | None:
    """What rules out the nodes that have the pod's data."""
    left, places, movable = list(nodes), [], []
    for claim in claims_of(world, pod):
        volume = world.get(PERSISTENT_VOLUMES, AnyObject, claim.wanted.get("volumeName") or "-")
        if volume is not None and len(names := _nodes_of(volume, nodes)) < len(nodes):
            left = [node for node in left if node.name in names]
            places.append(f"{claim.name} is on {several(names) if names else 'no node of the cluster'}")
            # A replicated volume has a second copy, and a driver's volume is not Kybern's to move.
            if "csi" not in volume.wanted and not replication.in_force(volume.metadata.annotations, volume.wanted):
                movable.append(claim.name)
    if not places:
        return None
    locations = "; the data of ".join(places[:3])
    if not any(matches_node_affinity(pod, node) for node in left):
        if not left:
            step = Next(
                "Bring its data together on a node that exists, with a move or a restore", "kybern volume --help"
            )
            return Finding(VOLUME_ELSEWHERE, f"No node can run the pod: the data of {locations}.", step)
        cause = f"No node can run the pod: the data of {locations}, and its nodeSelector or nodeAffinity forbids that."
        return Finding(VOLUME_ELSEWHERE, cause, edit(where, "Let the pod run there"))
    if (finding := _funnel(pod, left, where)) is not None:
        step = _or_move(finding.next, pod, movable, nodes) if finding.reason == NODES_CORDONED else finding.next
        return replace(finding, cause=f"The data of {locations}. {finding.cause}", next=step)
    # The scheduler's reasons are about all nodes, and a further one would not help.
    cause = f"The data of {locations}, and the pod does not fit there. The scheduler says: {_told(message)}."
    step = Next("Move what is in its way there, or relax what it asks for", f"kubectl describe node {left[0].name}")
    return Finding(_by_message(message, where).reason, cause, step)


def _or_move(uncordon: Next, pod: Pod, claims: Sequence[str], nodes: Sequence[Node]) -> Next:
    """The step for a pod whose volumes are on a drained node. Only the user knows whether that node comes back."""
    if not claims:
        return uncordon
    target = next((n.name for n in nodes if matches_node_affinity(pod, n) and _hindrance(pod, n) is None), "NODE")
    moves = [f"`kybern volume move {argument(claim)} -n {pod.namespace} --to {argument(target)}`" for claim in claims]
    text = f"If the node is to be retired, run {several(moves)}, which needs a backup destination"
    return replace(uncordon, text=f"{text}. Otherwise uncordon it")


def _nodes_of(volume: AnyObject, nodes: Sequence[Node]) -> list[str]:
    if (record := replication.in_force(volume.metadata.annotations, volume.wanted)) is not None:
        return [node.name for node in nodes if node.name in record.current]
    return [node.name for node in nodes if matches((volume.wanted.get("nodeAffinity") or {}).get("required"), node)]


def _funnel(pod: Pod, nodes: Sequence[Node], where: Ref) -> Finding | None:
    """The first reason that rules out all remaining nodes; None if some still appear to fit."""
    fitting = [n for n in nodes if matches_node_affinity(pod, n)]
    if not fitting:
        return _none_chosen(pod, nodes, where)
    all_of = "the node" if len(fitting) == 1 else f"all {len(fitting)} nodes"
    which = f"{all_of} that it may run on" if len(fitting) < len(nodes) else all_of
    hindering = {n.name: taint for n in fitting if (taint := _hindrance(pod, n)) is not None}
    left = [n for n in fitting if n.name not in hindering]
    if not left:
        return _tainted(hindering, which, where)
    return _too_large(pod, left, where)


def label_missing(
    selector: Mapping[str, str], nodes: Sequence[Node], asker: str = "its nodeSelector"
) -> Finding | None:
    """The finding about the labels of a nodeSelector that no node has, if there are any."""
    unmatched = {k: v for k, v in selector.items() if not any(n.metadata.labels.get(k) == v for n in nodes)}
    if not unmatched:
        return None
    text = labels(unmatched)
    cause = f"None of the {count(len(nodes), 'node')} has the label {text}, which {asker} asks for."
    step = Next("Label a node, or fix the nodeSelector", f"kubectl label node NODE {text.replace(',', ' ')}")
    return Finding(NODE_SELECTOR_MATCHES_NONE, cause, step)


def _none_chosen(pod: Pod, nodes: Sequence[Node], where: Ref) -> Finding:
    selector = pod.spec.node_selector
    if (finding := label_missing(selector, nodes)) is not None:
        return finding
    part = "nodeSelector and nodeAffinity" if selector else "nodeAffinity"
    cause = f"None of the {count(len(nodes), 'node')} matches the pod's {part}."
    return Finding(
        NODE_SELECTOR_MATCHES_NONE, cause, edit(where, f"Fix {part}; `kubectl get nodes --show-labels` helps")
    )


def _hindrance(pod: Pod, node: Node) -> Taint | None:
    """A taint that keeps the pod off a node."""
    taints = list(node.spec.taints)
    if node.spec.unschedulable and all(t.key != wellknown.TAINT_UNSCHEDULABLE for t in taints):
        taints.append(Taint(wellknown.TAINT_UNSCHEDULABLE, effect="NoSchedule"))
    return next((t for t in taints if t.effect in _HINDERING and not tolerated(t, pod.spec.tolerations)), None)


def _tainted(hindering: Mapping[str, Taint], which: str, where: Ref) -> Finding:
    names = sorted(hindering)
    taint, _ = Counter(hindering.values()).most_common(1)[0]
    first = next(n for n in names if hindering[n] == taint)
    if all(t.key in _SICK for t in hindering.values()):
        state = " or ".join(sorted({_SICK[t.key] for t in hindering.values()}))
        cause = f"The pod can only run on {several(names)}, which {'is' if len(names) == 1 else 'are'} {state}."
        return Finding(NODES_NOT_READY, cause, Next("See what is wrong there", f"kybern why node/{first}"))
    if taint.key == wellknown.TAINT_UNSCHEDULABLE:
        cause = f"The pod can only run on {several(names)}, where scheduling is disabled (cordoned)."
        return Finding(NODES_CORDONED, cause, Next("Uncordon the node", f"kubectl uncordon {first}"))
    shown = f"{taint.key}={taint.value}:{taint.effect}" if taint.value else f"{taint.key}:{taint.effect}"
    keep = "keeps" if len(names) == 1 else "keep"
    where_to = f"{which[0].upper()}{which[1:]} ({several(names)})"
    cause = f"{where_to} {keep} pods off with the taint {shown}, which it does not tolerate."
    step = edit(
        where, f"Add a toleration for {taint.key}, or remove the taint (`kubectl taint node {first} {taint.key}-`)"
    )
    return Finding(TAINT_NOT_TOLERATED, cause, step)


def _too_large(pod: Pod, left: Sequence[Node], where: Ref) -> Finding | None:
    """A request that no node could meet even if it were empty."""
    for name, amount in total_requests(pod).items():
        largest = max(left, key=lambda n: quantity.of(n.status.allocatable.get(name, 0)))
        allocatable = largest.status.allocatable.get(name, "0")
        if name == "pods" or amount <= amount_of(name, allocatable):
            continue
        requested = f"{_written(name, amount)} {_unit(name)}"
        available = _written(name, amount_of(name, allocatable))
        if available == _written(name, amount):
            available = "slightly less"
        cause = (
            f"The pod asks for {requested}, and the largest node that it may run on, {largest.name}, has {available}."
        )
        step = set_in(where, "Ask for less, or add a larger node", "resources", f"--requests={name}=AMOUNT")
        return Finding(LARGER_THAN_ANY_NODE, cause, step)
    return None


def _unit(resource: str) -> str:
    return {"cpu": "CPUs"}.get(resource, f"of {resource}")


def _written(resource: str, amount: int) -> str:
    if resource == "cpu":
        return f"{amount / 1000:.3f}".rstrip("0").removesuffix(".")
    in_bytes = resource in ("memory", "ephemeral-storage") or resource.startswith("hugepages-")
    return size(amount) if in_bytes else str(amount)


def _by_message(message: str, where: Ref) -> Finding:
    """Fall back to the most frequent reason in the scheduler's message."""
    # A comma begins a new reason only if a count follows it.
    reasons = messages.substitute(r", (\d)", "\n\\1", _told(message)).splitlines()
    parts = [messages.search(_PART, reason.strip().rstrip(".")) for reason in reasons]
    counted = sorted(((int(p["number"]), p["text"]) for p in parts if p), reverse=True)
    for _, text in counted:
        if text.startswith("Insufficient "):
            name = text.removeprefix("Insufficient ")
            cause = f"No node has enough {name} left for the pod: {_told(message)}."
            step = "Add a node, stop something, or ask for less"
            return Finding(NO_ROOM, cause, set_in(where, step, "resources", f"--requests={name}=AMOUNT"))
        for beginning, (reason, cause, step) in _RULES.items():
            if text.startswith(beginning):
                # This user cannot see the volume's node, which may be gone. No edit of the pod would help then.
                action = Next(step, "kybern status") if reason == VOLUME_ELSEWHERE else edit(where, step)
                return Finding(reason, f"No node can run the pod: {cause}.", action)
    return Finding(
        UNSCHEDULABLE, f"No node can run the pod: {_told(message)}.", edit(where, "Relax what the pod asks for")
    )


def _told(message: str) -> str:
    """The scheduler's reasons, without the node count and the preemption part."""
    text = messages.substitute(
        r"^\d+/\d+ nodes are available: ", "", sentence(message.partition(" preemption: ")[0], 400)
    )
    return text.rstrip(". ")
