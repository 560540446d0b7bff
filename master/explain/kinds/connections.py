"""Whether every node gets through to the pods behind a site or a node port, and what is in the way if one does not.

Ready pods prove nothing about that: a pod's own node always reaches it, and that is where its probes come from.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from kybern import reasons
from kybern.api.kinds.networking import INGRESS_CLASSES
from kybern.api.records.ingress.ingress_annotations import auth_port
from kybern.api.resources import INGRESSES, NETWORK_POLICIES, PODS, SERVICES
from kybern.api.types import Pod, Service
from kybern.api.types.base import Object
from kybern.api.types.gateways import CONTROLLER
from kybern.api.types.ingresses import Ingress, IngressClass, is_ours
from kybern.connections import Attempt, Evidence
from kybern.explain.connections import describe_failure, silent_proxy
from kybern.explain.model import Diagnosis, State, broken
from kybern.findings import Finding, Next
from kybern.formatting import kubectl, several
from kybern.linux import ECONNREFUSED, ETIME
from kybern.struct import replace
from master.explain.cluster_state import AnyObject, ClusterState, Connections
from master.explain.kinds.admitting import Guest, admit, closed_to_visitors
from master.explain.kinds.services import backends_of, login_service, selector_text, why_closed


@dataclass(frozen=True, slots=True)
class _Way:
    """A way from the nodes to some ports of a Service."""

    service: Service
    ports: frozenset[str]
    as_proxy: bool = True
    # Whether the nodes are known to take this way. A tenant may not read which controller serves an Ingress.
    is_certain: bool = True


def with_connections(world: ClusterState, subject: Object, verdict: Diagnosis) -> Diagnosis:
    """The verdict on a site or a Service, given what the nodes find when they connect to its pods."""
    if verdict.state is not State.FINE:
        return verdict
    if isinstance(subject, Service) and (finding := _shut_out(world, subject)) is not None:
        own = broken(verdict.chain[0].object, "is closed to visitors", finding)
        return replace(own, findings=(*own.findings, *verdict.findings))
    for way in _ways(world, subject):
        question = Connections(way.service.namespace, way.service.name, way.as_proxy)
        if (evidence := world.connections(question)) is None:
            continue
        for node, why in _without_evidence(way, evidence):
            world.lacks(question, f"whether node {node} reaches Service {way.service.name}: it {why}")
        if dead := list(_dead_proxies(way, evidence)):
            return broken(
                verdict.chain[0].object, "is behind a proxy that answers no request", *dead, *verdict.findings
            )
        if failed := _failures(way, evidence):
            says = f"has a backend that {_nodes(failed)} cannot reach"
            if isinstance(subject, Service):
                says = f"has an endpoint that {_nodes(failed)} cannot reach"
            finding = replace(_finding(world, way, evidence, failed), details=(way.service.name,))
            own = broken(verdict.chain[0].object, says, finding)
            return replace(own, findings=(*own.findings, *verdict.findings))
        if evidence.silent:
            # Each further Service would wait for the same node again.
            break
    return verdict


def _ways(world: ClusterState, subject: Object) -> Iterator[_Way]:
    if isinstance(subject, Service):
        yield from _ways_to_service(world, subject)
    elif isinstance(subject, Ingress):
        yield from _ways_of_ingress(world, subject)
    elif isinstance(subject, AnyObject):
        yield from _ways_of_route(world, subject)


def _ways_to_service(world: ClusterState, service: Service) -> Iterator[_Way]:
    """Policies may keep nodes from a cluster IP on purpose, so only the ways of visitors count."""
    spec = service.spec
    published = frozenset(port.name for port in spec.ports if port.protocol == "TCP")
    if not published:
        return
    if _is_published_by_nodes(service) and spec.external_traffic_policy != "Local":
        yield _Way(service, published, as_proxy=False, is_certain=False)
    ingresses = world.find(INGRESSES, Ingress, service.namespace)
    if any(b.service and b.service.name == service.name for ingress in ingresses for b in backends_of(ingress)):
        yield _Way(service, published, is_certain=False)


def _ways_of_ingress(world: ClusterState, ingress: Ingress) -> Iterator[_Way]:
    is_certain = is_ours(ingress, {each.name: each for each in world.find(INGRESS_CLASSES, IngressClass)})
    if (not is_certain and world.may_find(INGRESS_CLASSES)) or why_closed(world, ingress):
        return
    targets = [
        (b.service.name, b.service.port.name or b.service.port.number) for b in backends_of(ingress) if b.service
    ]
    if (login := login_service(world, ingress)) is not None:
        targets.append((login.name, auth_port(ingress.metadata.annotations)))
    for name, port in targets:
        yield from _way_to(world, ingress.namespace, name, port, is_certain=is_certain)


def _ways_of_route(world: ClusterState, route: AnyObject) -> Iterator[_Way]:
    """Only those to its own namespace: a verdict must not name another's pods."""
    if not any(parent.get("controllerName") == CONTROLLER for parent in route.found.get("parents") or ()):
        return
    for rule in route.wanted.get("rules") or ():
        for backend in rule.get("backendRefs") or ():
            is_own = backend.get("namespace", route.namespace) == route.namespace
            if is_own and backend.get("kind", "Service") == "Service" and backend.get("weight") != 0:
                yield from _way_to(
                    world, route.namespace, backend.get("name", ""), backend.get("port"), is_certain=False
                )


def _way_to(world: ClusterState, namespace: str, name: str, port: object, *, is_certain: bool) -> Iterator[_Way]:
    service = world.get(SERVICES, Service, name, namespace)
    if service is not None and service.spec.type != "ExternalName":
        names = frozenset(p.name for p in service.spec.ports if port in (p.port, p.name) and p.protocol == "TCP")
        if names:
            yield _Way(service, names, is_certain=is_certain)


def _without_evidence(way: _Way, evidence: Evidence) -> Iterator[tuple[str, str]]:
    yield from sorted(evidence.silent.items())
    tried = {attempt.node for attempt in evidence.attempts if attempt.port_name in way.ports}
    for node, ports in sorted(evidence.ports.items()):
        if node not in tried and (tried or (way.is_certain and way.ports.isdisjoint(ports))):
            yield node, "does not send requests there yet"


def _dead_proxies(way: _Way, evidence: Evidence) -> Iterator[Finding]:
    for node, error in sorted(evidence.dead_proxies.items()):
        if not way.ports.isdisjoint(evidence.ports.get(node, ())):
            yield silent_proxy(error, node)


def _failures(way: _Way, evidence: Evidence) -> list[Attempt]:
    """A pod that refuses all nodes is starting or ending. It does not count while another pod answers."""
    attempts = [attempt for attempt in evidence.attempts if attempt.port_name in way.ports]
    listening = {(attempt.address, attempt.port) for attempt in attempts if not attempt.error}
    return [
        attempt
        for attempt in attempts
        if attempt.error
        and not (listening and attempt.error == ECONNREFUSED and (attempt.address, attempt.port) not in listening)
    ]


def _finding(world: ClusterState, way: _Way, evidence: Evidence, failed: Sequence[Attempt]) -> Finding:
    service = way.service
    first = min(failed, key=lambda attempt: (not _policies(attempt, service), attempt.address, attempt.node))
    alike = [each for each in failed if (each.address, each.port) == (first.address, first.port)]
    pods = world.find(PODS, Pod, service.namespace, labels=selector_text(service)) if service.spec.selector else ()
    pod = next((pod for pod in pods if not pod.finished and first.address in _addresses(pod)), None)
    target = f"port {first.port} of {f'pod {pod.name}' if pod else first.address}, behind Service {service.name}"
    who = f"the Ingress proxy of {_nodes(alike)}" if way.as_proxy else f"visitors who come by way of {_nodes(alike)}"
    reason = reasons.BACKEND_UNREACHABLE if way.as_proxy else reasons.NODE_PORT_BLOCKED
    if names := _policies(first, service):
        guest = (Guest.PROXY if evidence.proxy_is_pod else Guest.NODES) if way.as_proxy else Guest.VISITORS
        step = admit(world, service, names[0], first.port, guest)
        return Finding(reason, f"{_policies_keep(names)} {who} from {target}.", step)
    place = f", on node {pod.spec.node_name}" if pod else ""
    if first.error == ETIME:
        cause = f"The program at {target}{place}, has not reacted to a connection in time."
        step = Next(
            "See whether it hangs or is overloaded", kubectl(service.namespace, "describe", f"service/{service.name}")
        )
        return Finding(reason, cause, Next(step.text, kubectl(pod.namespace, "logs", pod.name)) if pod else step)
    cause = f"There is no connection for {who} to {target}{place}: {describe_failure(first.error)}."
    if pod is not None and first.error == ECONNREFUSED and all(each.error for each in evidence.attempts):
        return Finding(reason, cause, Next("See where its program listens", kubectl(pod.namespace, "logs", pod.name)))
    if pod is not None and any(each.node == pod.spec.node_name for each in alike):
        line = kubectl(pod.namespace, "delete", "pod", pod.name)
        return Finding(reason, cause, Next("Its own node does not reach it either, so replace the pod", line))
    text = f"Look for a firewall or a missing route between node {first.node} and {first.address}. On that node"
    return Finding(reason, cause, Next(text, "ip route", first.node))


def _policies_keep(names: Sequence[str]) -> str:
    return f"NetworkPolicy {names[0]} keeps" if len(names) == 1 else f"The NetworkPolicies {several(names)} keep"


def _shut_out(world: ClusterState, service: Service) -> Finding | None:
    """That policies keep every visitor of a node port or a load balancer from one of its pods."""
    spec = service.spec
    ports = [port for port in spec.ports if port.protocol == "TCP"]
    if not (_is_published_by_nodes(service) and ports and world.find(NETWORK_POLICIES, Object, service.namespace)):
        return None
    for pod in world.find(PODS, Pod, service.namespace, labels=selector_text(service)):
        if pod.ready and (names := closed_to_visitors(world, pod)):
            step = admit(world, service, names[0], ports[0].target_port or ports[0].port, Guest.VISITORS)
            cause = f"{_policies_keep(names)} all visitors from pod {pod.name}, behind Service {service.name}."
            return Finding(reasons.NODE_PORT_BLOCKED, cause, step, details=(service.name,))
    return None


def _is_published_by_nodes(service: Service) -> bool:
    """Another controller's balancer may send its visitors straight to the pods."""
    spec = service.spec
    is_by_nodes = not spec.load_balancer_class or any(port.node_port for port in spec.ports)
    return bool(spec.selector) and spec.type in ("NodePort", "LoadBalancer") and is_by_nodes


def _addresses(pod: Pod) -> set[str]:
    return {pod.status.pod_ip, *(entry.ip for entry in pod.status.pod_ips)}


def _policies(attempt: Attempt, service: Service) -> list[str]:
    """Only those of its own namespace: a verdict must not name another's objects."""
    keys = (key.partition("/") for key in attempt.policies)
    return [name for namespace, _, name in keys if namespace == service.namespace]


def _nodes(attempts: Sequence[Attempt]) -> str:
    names = sorted({attempt.node for attempt in attempts})
    return f"{'node' if len(names) == 1 else 'nodes'} {several(names)}"
