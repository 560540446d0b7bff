"""Computes the findings about nodes, and folds findings that are only symptoms into their root causes. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from kybern import reasons
from kybern.api.helpers.cloud import uninitialized_taint
from kybern.api.types import Node
from kybern.api.types.base import View, decode
from kybern.findings import CLUSTER, MASTER, Finding, Ref, Severity, merged
from kybern.struct import replace
from kybern.version import from_git_version
from master.explain.kinds.nodes import is_lost, node_health, published

# By reason: those of the findings that tell more about the same fault of the same object.
_BETTER_KNOWN_AS = {
    reasons.LOGS_NOT_KEPT: (reasons.DISK_NOT_WRITABLE,),
    reasons.SETTINGS_DIFFER: (reasons.SETTINGS_PENDING,),
    reasons.INGRESS_PROXY_SILENT: (reasons.INGRESS_PROXY_DOWN, reasons.INGRESS_PORT_CLOSED),
    reasons.SERVICES_UNREACHABLE: (reasons.SERVICE_RULES_STALE, reasons.CLUSTER_DNS_UNREACHABLE),
    reasons.CLUSTER_DNS_UNREACHABLE: (reasons.CLUSTER_DNS_DOWN,),
}
# The reasons that tell why pods are missing even where they are only warnings.
_CAUSES_AS_WARNINGS = {*reasons.MINOR, reasons.NODE_LOST, reasons.OUT_OF_MEMORY, reasons.IMAGES_RESTORING}


class _NodeInfo(View):
    """The part of a Node's `status.nodeInfo` that has the agent's version."""

    kubelet_version: str = ""
    container_runtime_version: str = ""


class _Status(View):
    """The part of a Node's status that leads to the agent's version."""

    node_info: _NodeInfo = _NodeInfo()


class _NodeVersion(View):
    """A view of a Node that decodes only the agent's version."""

    status: _Status = _Status()


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """The summary of a Node that the health checks keep. `troubled` holds the whole Node if it has findings."""

    name: str
    address: str
    # The agent's Kybern version. It is empty if the node runs a kubelet.
    version: str
    ready: bool
    lost: bool
    cordoned: bool
    revision: int
    troubled: Node | None
    ready_since: datetime | None = None


def facts_of(raw: bytes, now: datetime) -> NodeFacts:
    """Decode a Node's JSON document into the summary that the health checks keep."""
    node, info = decode(raw, Node), decode(raw, _NodeVersion).status.node_info
    # A node that waits for its cloud gets a finding later, although its document stays the same.
    troubled = node if published(node) or uninitialized_taint(node) or node_health(node, now).findings else None
    version = from_git_version(info.kubelet_version) if "+kybern" in info.kubelet_version else ""
    ready_since = next((c.last_transition_time for c in node.status.conditions if c.type == "Ready" and c.true), None)
    return NodeFacts(
        node.name,
        node.internal_ip,
        version,
        node.ready,
        is_lost(node),
        node.spec.unschedulable,
        node.revision,
        troubled,
        ready_since and min(ready_since, now),
    )


def findings(nodes: Sequence[NodeFacts], now: datetime) -> Iterator[Finding]:
    """Yield the findings from each Node's status, and the findings that nodes publish about other objects."""
    down = {Ref("Node", facts.name) for facts in nodes if not facts.ready}
    for facts in nodes:
        if facts.troubled is not None:
            yield from node_health(facts.troubled, now).findings
            about = Ref("Node", facts.name)
            # A node that is down has its own finding, so other nodes' reports about it are left out.
            yield from (f for f in published(facts.troubled) if f.object != about and f.object not in down)


def folded(
    found: Iterable[Finding],
    nodes: Sequence[NodeFacts],
    stranded: Mapping[str, Iterable[Ref]],
    hosts: Mapping[str, str],
) -> list[Finding]:
    """Fold the findings that are symptoms into their root causes, and return one finding for each cause.

    Args:
        found: all findings.
        nodes: all nodes.
        stranded: for each node that is down, the workloads that have pods on the node.
        hosts: the addresses of the masters by their names.
    """
    causes = _Causes(found)
    _fold_node_outages(causes, nodes, stranded)
    _fold_ways_to_services(causes)
    for pressure in causes.with_reason({reasons.NODE_PRESSURE})[:1]:
        causes.absorb(pressure, causes.with_reason({reasons.EVICTED}))
    for eviction in causes.with_reason({reasons.EVICTED}):
        if eviction.has_detail("memory"):
            # A pod that outgrows its node is sometimes OOM-killed and sometimes evicted. Both are the same problem.
            causes.rename(eviction, reasons.OUT_OF_MEMORY)
    skews = causes.with_reason({reasons.CLOCK_SKEW})
    for skew in [finding for finding in skews if _is_about_kind(finding, MASTER)][:1]:
        causes.absorb(skew, [finding for finding in skews if _is_about_kind(finding, "Node")])
    # Every daemon that remembers the longer retention says so, and one command answers them all.
    if unconfirmed := causes.with_reason({reasons.RETENTION_UNCONFIRMED}):
        causes.absorb(unconfirmed[0], [one for one in unconfirmed[1:] if one.cause == unconfirmed[0].cause])
    by_key = causes.by_key
    lost = {facts.address: Ref("Node", facts.name) for facts in nodes if facts.lost}
    for name, host in hosts.items():
        machine, node = (
            by_key.get((reasons.MASTER_DOWN, Ref(MASTER, name))),
            by_key.get((reasons.NODE_LOST, lost.get(host))),
        )
        if machine is not None and node is not None:
            causes.absorb(machine, [node])
    for finding in causes.with_reason(_BETTER_KNOWN_AS):
        if any((reason, finding.object) in by_key for reason in _BETTER_KNOWN_AS[finding.reason]):
            del by_key[finding.key]
    for standstill in causes.with_reason(reasons.STOPS_CONTROLLERS)[:1]:
        causes.absorb(standstill, causes.with_reason(reasons.SYMPTOM_OF_STOPPED_CONTROLLERS))
    explained = {ref for f in by_key.values() if _is_cause(f) for ref in (f.object, *f.affected)}
    return merged(f for f in by_key.values() if f.reason != reasons.OVERDUE or f.object not in explained)


def _is_cause(finding: Finding) -> bool:
    """Whether a finding can tell why its objects are stuck. Most warnings are about something that works."""
    is_fault = finding.severity is Severity.CRITICAL or finding.reason in _CAUSES_AS_WARNINGS
    return is_fault and finding.reason != reasons.OVERDUE


class _Causes:
    """A mutable set of findings, by key, in which symptoms can be folded into their causes."""

    def __init__(self, found: Iterable[Finding]) -> None:
        self.by_key = {finding.key: finding for finding in merged(found)}

    def with_reason(self, wanted: Container[str]) -> list[Finding]:
        """Return the findings that have one of the wanted reasons."""
        return [finding for finding in self.by_key.values() if finding.reason in wanted]

    def affect(self, cause: Finding, refs: Iterable[Ref | None]) -> None:
        """Add objects to the list of objects that a finding affects."""
        current = self.by_key[cause.key]
        self.by_key[cause.key] = replace(current, affected=(*current.affected, *filter(None, refs)))

    def rename(self, finding: Finding, reason: str) -> None:
        """Change a finding's reason.

        If the same finding already exists with the new reason, keep the existing finding.
        """
        renamed = replace(self.by_key.pop(finding.key), reason=reason)
        self.by_key.setdefault(renamed.key, renamed)

    def absorb(self, cause: Finding, effects: Sequence[Finding]) -> None:
        """Remove the findings in `effects`, and list their objects as affected by `cause`."""
        taken = [self.by_key.pop(effect.key) for effect in effects]
        self.affect(cause, (ref for effect in taken for ref in (effect.object, *effect.affected)))


def _fold_node_outages(causes: _Causes, nodes: Sequence[NodeFacts], stranded: Mapping[str, Iterable[Ref]]) -> None:
    """Attribute stranded workloads and scheduling failures to the nodes that are down or cordoned."""
    down: dict[Ref | None, str] = {Ref("Node", facts.name): facts.name for facts in nodes if not facts.ready}
    why_down: dict[str, Finding] = {}
    for finding in causes.by_key.values():
        if finding.object in down and (finding.severity is Severity.CRITICAL or finding.reason == reasons.NODE_LOST):
            why_down.setdefault(down[finding.object], finding)
    for name, cause in why_down.items():
        causes.affect(cause, stranded.get(name, ()))
    if why_down:
        causes.absorb(next(iter(why_down.values())), causes.with_reason(reasons.SYMPTOM_OF_NODE_DOWN))
    # Other scheduling failures may be independent of the outage, so they remain findings. They list the unavailable
    # nodes, so that their alerts wait while one of those nodes is in planned maintenance.
    away = [Ref("Node", facts.name) for facts in nodes if facts.cordoned or not facts.ready][:3]
    for finding in causes.with_reason(reasons.BLOCKS_SCHEDULING):
        causes.affect(finding, away)


def _fold_ways_to_services(causes: _Causes) -> None:
    """Keep one finding for the pods of a Service that visitors do not reach, however many ways lead there."""
    first: dict[tuple[str, object], Finding] = {}
    for finding in causes.with_reason({reasons.BACKEND_UNREACHABLE, reasons.NODE_PORT_BLOCKED}):
        cause = first.setdefault(((finding.object or CLUSTER).namespace, finding.details), finding)
        if cause is not finding:
            causes.absorb(cause, [finding])


def _is_about_kind(finding: Finding, kind: str) -> bool:
    """Whether the finding's object has this kind."""
    return finding.object is not None and finding.object.kind == kind
