"""What nodes say about the firewall rules of a Service, NetworkPolicy, pod or namespace."""

from __future__ import annotations

from kybern import reasons
from kybern.api.types import Event
from kybern.api.types.base import Object
from kybern.api.types.network import FAULT_OF_NODE, RULES_APPLIED, RULES_REFUSED, RULES_REFUSED_INTERVAL
from kybern.explain.model import Diagnosis, State, broken
from kybern.findings import Finding, Next
from kybern.formatting import sentence
from master.explain.cluster_state import ClusterState
from master.explain.owners import edit, home

_WITH_RULES = frozenset({"Service", "NetworkPolicy", "Pod", "Namespace"})
# A node repeats its event while the problem lasts; one may be lost.
_MAX_AGE = 2.5 * RULES_REFUSED_INTERVAL


def with_network_problems(world: ClusterState, subject: Object, verdict: Diagnosis) -> Diagnosis:
    """The verdict, with what is missing from the packet filter added."""
    about = verdict.chain[0].object
    finding = _refused(world, subject, about.kind) if about.kind in _WITH_RULES else None
    if finding is None:
        return verdict
    own = broken(about, "is not fully in force", finding)
    if verdict.state is State.BROKEN:
        return Diagnosis(State.BROKEN, verdict.chain, (*verdict.findings, *own.findings))
    return Diagnosis(State.BROKEN, (*own.chain, *verdict.chain[1:]), (*own.findings, *verdict.findings))


def _refused(world: ClusterState, subject: Object, kind: str) -> Finding | None:
    latest: dict[str, Event] = {}
    # Times are whole seconds, so the order of writing decides.
    for event in sorted(world.events(subject), key=lambda e: e.revision):
        if event.reason in (RULES_REFUSED, RULES_APPLIED):
            latest[event.reporting_instance] = event
    for node, event in sorted(latest.items()):
        if event.reason == RULES_REFUSED and (world.now - world.time_of(event)).total_seconds() < _MAX_AGE:
            if FAULT_OF_NODE in event.metadata.annotations:
                step = Next(
                    f"Fix the problem on node {node}; its log says more", "sudo journalctl -u kybern-node -n 100", node
                )
            else:
                where = home(world, subject, kind)
                step = edit(where, f"Change the {where.kind}")
            return Finding(reasons.NETWORK_RULES_REFUSED, f"Node {node} reports: {sentence(event.message)}.", step)
    return None
