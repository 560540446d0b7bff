"""What the built-in proxies report about an Ingress, HTTPRoute or Gateway."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

from kybern import reasons
from kybern.api.records.nodes import node_findings
from kybern.api.resources import NODES
from kybern.api.types import Event, Node
from kybern.api.types.base import Object
from kybern.api.types.ingresses import NO_PROXY, PROBLEM_REASONS, REPORT_INTERVAL, SERVED, SERVING, Ingress, proxy_ports
from kybern.explain.model import Diagnosis, State, also, broken
from kybern.findings import Finding, Next
from kybern.formatting import kubectl, ref, sentence
from kybern.reasons import FindingReason
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds import certificate_hosts, certificates
from master.explain.kinds.generic import explain_any


def proxy_finding(world: ClusterState, about: Object, kind: str) -> Finding | None:
    """The problem that a proxy has reported last, unless it is over. A proxy repeats what still holds."""
    reports = (event for event in world.events(about) if event.reason in (*PROBLEM_REASONS, SERVED))
    last = max(reports, key=lambda event: event.revision, default=None)
    if last is None or last.reason == SERVED or _is_stale(world, last):
        return None
    advice, verb = f"Change the {kind}, or what it refers to", "edit"
    if last.reason == reasons.CERTIFICATE_NOT_ISSUED:
        # The cause is mostly in DNS, a firewall or the settings, and a CA's answer may be too long to quote in full.
        advice, verb = "Remove that cause. The events have the whole message", "describe"
    elif last.reason == reasons.REQUESTS_NOT_COUNTED:
        advice = "Move its rules into an Ingress that names the same Service, and is counted"
    step = Next(advice, kubectl(about.namespace, verb, str(ref(about, kind))))
    return Finding(FindingReason(last.reason), f"The proxy reports: {sentence(last.message)}.", step)


def no_proxy_finding(world: ClusterState, ingress: Ingress) -> Finding | None:
    """Why no node serves an Ingress of the built-in proxy, as the masters report it."""
    reports = (event for event in world.events(ingress) if event.reason == NO_PROXY)
    last = max(reports, key=lambda event: event.revision, default=None)
    if last is None or ingress.status.load_balancer.ingress or _is_stale(world, last):
        return None
    step = Next("See which nodes run the proxy", f"kubectl get nodes -L {SERVING}")
    return Finding(NO_PROXY, f"The masters report: {sentence(last.message)}.", step)


def behind_firewalls(
    world: ClusterState, verdict: Diagnosis, addresses: Collection[object], *, https: bool
) -> Diagnosis:
    """The verdict on what is served at `addresses`, given what those nodes report about their firewalls.

    Visitors need the port for HTTPS if `https` is set, and otherwise the port for HTTP. The other port is a warning.
    """
    if verdict.state is not State.FINE or not addresses:
        return verdict
    protocol = "HTTPS" if https else "HTTP"
    reports = [
        (finding, proxy_ports(node)[protocol], node)
        for node in world.find(NODES, Node, labels=SERVING)
        if not set(node.serving_ips).isdisjoint(addresses)
        for finding in node_findings.findings_of(node.name, node.metadata.annotations)
        if finding.reason == reasons.INGRESS_PORT_CLOSED
    ]
    of_nodes = [finding for finding, _, _ in reports]
    closed = {text for finding, port, node in reports if finding.has_detail(str(port)) for text in node.serving_ips}
    if not closed.issuperset(addresses):
        return also(verdict, of_nodes)
    # The health checks pass this finding on to tenants, who may not read nodes.
    cause = f"Visitors cannot reach it, because the firewalls of all its nodes close the port for {protocol}."
    own = Finding(reasons.INGRESS_PORT_CLOSED, cause, Next("An administrator sees the rules to add", "kybern status"))
    return broken(
        verdict.chain[0].object, "is behind a firewall that keeps its visitors out", *of_nodes, own, *verdict.findings
    )


def _is_stale(world: ClusterState, event: Event) -> bool:
    return world.now - world.time_of(event) > timedelta(seconds=3 * REPORT_INTERVAL)


def explain_route(world: ClusterState, about: AnyObject) -> Diagnosis:
    """The verdict on an HTTPRoute or a Gateway, whose conditions are listed by parent or by listener."""
    verdict = _explain_route(world, about)
    if about.kind != "Gateway":
        return verdict
    if isinstance(addresses := about.found.get("addresses"), list):
        listeners = about.wanted.get("listeners")
        https = isinstance(listeners, list) and any(
            isinstance(listener, dict) and listener.get("protocol") == "HTTPS" for listener in listeners
        )
        values = [address.get("value") for address in addresses if isinstance(address, dict)]
        verdict = behind_firewalls(world, verdict, values, https=https)
    return also(verdict, (*certificates.of_gateway(world, about), *certificate_hosts.of_gateway(world, about)))


def _explain_route(world: ClusterState, about: AnyObject) -> Diagnosis:
    named = ref(about)
    for key in ("parents", "listeners"):
        entries = about.found.get(key)
        for entry in entries if isinstance(entries, list) else ():
            for condition in AnyObject(status=entry).conditions:
                if condition.status == "False" and condition.type in ("Accepted", "ResolvedRefs"):
                    cause = f"The object reports {condition.reason}: {sentence(condition.message or condition.type)}."
                    step = Next("See its details", kubectl(about.namespace, "describe", str(named)))
                    return broken(
                        named, "is not served as it is written", Finding(reasons.CONDITION_FAILS, cause, step)
                    )
    if (finding := proxy_finding(world, about, about.kind)) is not None:
        return broken(named, "is not served as it is written", finding)
    return explain_any(world, about)
