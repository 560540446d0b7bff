"""What nodes say about the firewall rules of a Service, NetworkPolicy, pod or namespace, and about their own."""

from __future__ import annotations

from kybern.api.resources import EVENTS
from kybern.api.types import Event, Node
from kybern.api.types.base import Object
from kybern.api.types.network import NETWORK_DEGRADED, RULES_APPLIED, RULES_REFUSED, RULES_REFUSED_INTERVAL
from kybern.explain.cluster_state import ClusterState, when
from kybern.explain.formatting import kubectl, sentence
from kybern.explain.model import Diagnosis, Finding, Next, State, broken

_WITH_RULES = frozenset({"Service", "NetworkPolicy", "Pod", "Namespace"})
# A node repeats its event while the problem lasts; one may be lost.
_MAX_AGE = 2.5 * RULES_REFUSED_INTERVAL


class _NodeEvent(Event):
    reporting_instance: str = ""


def with_network_problems(world: ClusterState, subject: Object, verdict: Diagnosis) -> Diagnosis:
    """The verdict, with what is missing from the packet filter added."""
    about = verdict.chain[0].object
    if isinstance(subject, Node):
        says, finding = "runs pods, but its network is degraded", _degraded(subject)
    elif about.kind in _WITH_RULES:
        says, finding = "is not fully in force", _refused(world, subject, about.kind)
    else:
        return verdict
    if finding is None:
        return verdict
    own = broken(about, says, finding)
    if verdict.state is State.BROKEN:
        return Diagnosis(State.BROKEN, verdict.chain, (*verdict.findings, *own.findings))
    return Diagnosis(State.BROKEN, (*own.chain, *verdict.chain[1:]), (*own.findings, *verdict.findings))


def _degraded(node: Node) -> Finding | None:
    condition = next((c for c in node.status.conditions if c.type == NETWORK_DEGRADED and c.true), None)
    if condition is None:
        return None
    step = Next("On that machine, read the agent's log", "journalctl -u kybern-node")
    return Finding(NETWORK_DEGRADED, f"Node {node.name} reports: {sentence(condition.message)}.", step)


def _refused(world: ClusterState, subject: Object, kind: str) -> Finding | None:
    latest: dict[str, _NodeEvent] = {}
    events = world.find(EVENTS, _NodeEvent, subject.namespace or "default", fields=f"involvedObject.uid={subject.uid}")
    # Times are whole seconds, so the order of writing decides.
    for event in sorted(events, key=lambda e: e.revision):
        if event.reason in (RULES_REFUSED, RULES_APPLIED):
            latest[event.reporting_instance] = event
    for node, event in sorted(latest.items()):
        if event.reason == RULES_REFUSED and (world.now - (when(event) or world.now)).total_seconds() < _MAX_AGE:
            step = Next(f"Change the {kind}", kubectl(subject.namespace, "edit", f"{kind.lower()}/{subject.name}"))
            return Finding(RULES_REFUSED, f"Node {node} reports: {sentence(event.message)}.", step)
    return None
