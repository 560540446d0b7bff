"""What keeps visitors from the published ports of a Service or a pod: a host's firewall, or one of its programs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from kybern import reasons
from kybern.api.types import Pod, Service
from kybern.api.types.base import Object
from kybern.connections import MAX_PUBLISHED_PORTS, PortState, PublishedPort
from kybern.findings import Finding, Next, Severity
from kybern.formatting import several
from master.explain.cluster_state import ClusterState, Published

# A range of ports would otherwise have a finding for each.
_MAX_FINDINGS = 10


def of_published_ports(world: ClusterState, subject: Object) -> list[Finding]:
    """A warning for each port that is not open on all of its nodes."""

    def ask(ports: Iterable[PublishedPort], node: str = "") -> Sequence[PortState]:
        listed = tuple(ports)[:MAX_PUBLISHED_PORTS]
        return world.published(Published(subject.namespace, subject.name, listed, node)) if listed else ()

    states: Sequence[PortState] = ()
    if isinstance(subject, Pod) and subject.spec.node_name and not subject.spec.host_network and not subject.finished:
        states = ask(_host_ports(subject), subject.spec.node_name)
    elif isinstance(subject, Service):
        states = ask(_own_ports(subject))
        # Visitors need a load balancer's node ports only if the nodes do not answer for its address.
        if subject.spec.type == "NodePort" or not states:
            node_ports = (PublishedPort(p.protocol.lower(), p.node_port) for p in subject.spec.ports if p.node_port)
            states = (*states, *ask(node_ports))
    return list(_findings(states))[:_MAX_FINDINGS]


def _host_ports(pod: Pod) -> Iterator[PublishedPort]:
    for port in (port for each in (*pod.spec.containers, *pod.spec.init_containers) for port in each.ports):
        if port.host_port:
            addresses = () if port.host_ip in ("", "0.0.0.0") else (port.host_ip,)
            yield PublishedPort(port.protocol.lower(), port.host_port, addresses)


def _own_ports(service: Service) -> Iterator[PublishedPort]:
    entries = service.status.load_balancer.ingress
    for port in service.spec.ports:
        addresses = (*service.spec.external_ips, *(e.ip for e in entries if e.ip and e.serves(port)))
        # A load balancer that is a moment old has no address yet.
        if addresses or (service.spec.type == "LoadBalancer" and not entries):
            yield PublishedPort(port.protocol.lower(), port.port, addresses)


def _findings(states: Iterable[PortState]) -> Iterator[Finding]:
    alike: dict[tuple[int, str, bool, bool, str], list[str]] = defaultdict(list)
    for state in states:
        if state.in_use:
            alike[state.port, state.protocol, True, False, ""].append(state.node)
        elif state.opening_command:
            alike[state.port, state.protocol, False, state.has_rule, state.opening_command].append(state.node)
    for (number, protocol, in_use, has_rule, command), unsorted in sorted(alike.items()):
        names, port = sorted(unsorted), f"port {number}/{protocol}"
        nodes, there = (f"node {names[0]}", "that node") if len(names) == 1 else (f"nodes {several(names)}", "each")
        if in_use:
            reason, cause = reasons.PUBLISHED_PORT_IN_USE, f"A program of the host keeps {port} on {nodes}."
            step = Next(
                f"Publish another port, or stop that program. On node {names[0]}, this names it",
                f"sudo ss -tulpn 'sport = {number}'",
                names[0],
            )
        else:
            reason, cause = reasons.PUBLISHED_PORT_CLOSED, f"The host's firewall closes {port} on {nodes}."
            first = "remove the rule that closes the port, and " if has_rule else ""
            step = Next(f"To let visitors in, {first}run this on {there}", command, names[0])
        yield Finding(reason, cause, step, severity=Severity.WARNING)
