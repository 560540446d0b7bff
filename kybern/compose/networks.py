"""Service names, published ports and network isolation.

Each service name becomes a headless Service. As in Compose, it resolves to the containers, on every port, healthy or
not. Published ports get a separate Service on the hosts' addresses.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from kybern.api import names
from kybern.compose import naming
from kybern.compose.errors import ComposeError
from kybern.compose.fields import Fields
from kybern.compose.pods import Building, Pod
from kybern.compose.text import Document

_LOOPBACK = ("127.", "::1", "localhost")
_DEFAULT = "default"
# Beyond this, published ports get no node ports: a Service may have only 120, and load balancers on nodes need none.
_MANY_PORTS = 120


@dataclass
class Network:
    """A service's network settings."""

    # Ports of the container: number and protocol.
    ports: dict[tuple[int, str], None] = field(default_factory=dict)
    # Published ports with their external port; None for any.
    published: list[tuple[int, str, int | None]] = field(default_factory=list)
    aliases: list[str] = field(default_factory=list)
    networks: list[str] = field(default_factory=list)
    # Names for other services that this one uses.
    links: dict[str, str] = field(default_factory=dict)


def read(pod: Pod) -> Network:
    """Read the fields that concern the network."""
    network = Network()
    mode = pod.fields.text("network_mode") or pod.fields.text("net") or ""
    if mode == "host":
        pod.spec |= {"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"}
    elif mode not in ("", "bridge", "default"):
        pod.note("network_mode", f"{mode}: each service has an address of its own here, and reaches the others by name")
    for port in pod.fields.sections("ports"):
        _port(pod, port, network, host_network=mode == "host")
    for text in pod.fields.texts("expose"):
        first, _, protocol = text.partition("/")
        low, _, high = first.partition("-")
        if not low.isdecimal() or (high and not high.isdecimal()) or not 0 < int(low) <= int(high or low) <= 65535:
            raise ComposeError(f"{pod.fields.path}.expose: {text!r} is not a port")
        if int(high or low) - int(low) < 100:
            network.ports |= {(n, (protocol or "tcp").upper()): None for n in range(int(low), int(high or low) + 1)}
    if ports := network.ports:
        pod.container.setdefault("ports", [])
        known = {(p["containerPort"], p["protocol"]) for p in pod.container["ports"]}
        pod.container["ports"] += [{"containerPort": n, "protocol": p} for n, p in ports if (n, p) not in known]
    _names(pod, network)
    return network


def _port(pod: Pod, port: Fields, network: Network, *, host_network: bool) -> None:
    target, published = port.whole("target"), port.whole("published")
    protocol, address = (port.text("protocol") or "tcp").upper(), port.text("host_ip") or ""
    mode = port.text("mode") or "ingress"
    for key in ("name", "app_protocol"):
        port.take(key)
    pod.building.notes.leftovers(pod.service, port, {}, "ports.")
    if not target or protocol not in ("TCP", "UDP", "SCTP") or mode not in ("ingress", "host"):
        raise ComposeError(f"{port.path} must have a target, and tcp or udp as its protocol")
    network.ports[target, protocol] = None
    if host_network:
        return
    if address.startswith(_LOOPBACK):
        way = f"kubectl port-forward --namespace={pod.building.namespace} {{}} {published or target}:{target}"
        kind = f"service/{pod.label}"
        pod.note("ports", f"{target} is bound to localhost, so it is not published; reach it with `{way.format(kind)}`")
        return
    if address not in ("", "0.0.0.0", "::"):
        pod.note("ports", f"{target} is published on every cluster address, not only on {address}")
    if mode == "host" and published:
        entry = {"containerPort": target, "hostPort": published, "protocol": protocol}
        pod.container.setdefault("ports", []).append(entry)
    elif (target, protocol, published) not in network.published:
        network.published.append((target, protocol, published))


def _names(pod: Pod, network: Network) -> None:
    """Read the service's aliases and networks."""
    if name := pod.fields.text("container_name"):
        network.aliases.append(name)
    declared = pod.building.project.networks
    for name, entry in pod.fields.named("networks").items():
        if name not in declared and name != _DEFAULT:
            raise ComposeError(f"{pod.fields.path}.networks: the file has no network {name}")
        network.networks.append(name)
        network.aliases += entry.texts("aliases")
        if entry.take("ipv4_address") or entry.take("ipv6_address"):
            pod.note("networks", f"{name}: pods have no fixed addresses; use the name {pod.label}")
    network.networks = network.networks or [_DEFAULT]
    for link in pod.fields.texts("links"):
        service, _, alias = link.partition(":")
        if alias and alias != service:
            network.links[alias] = service
    if pod.label != pod.service:
        text = f"{pod.service!r} is not a valid DNS label: reach it as {pod.label}"
        if used := sorted(_mentions(pod.building, pod.service)):
            text = f"{text}; change that in {', '.join(used)}"
        pod.note("name", text)


def _mentions(building: Building, name: str) -> Iterable[str]:
    """Variables and commands of services that seem to name a host."""
    for service, document in building.project.services.items():
        for variable, value in (document.get("environment") or {}).items():
            if name in str(value or ""):
                yield f"services.{service}.environment.{variable}"
        if name in str(document.get("command") or ""):
            yield f"services.{service}.command"


def services(networks: Mapping[str, Network], pods: Mapping[str, Pod]) -> Iterable[Document]:
    """The Services of all names, and those of published ports."""
    owners = {pod.label: [service] for service, pod in pods.items()}
    for service, network in networks.items():
        links = [alias for other in networks.values() for alias, target in other.links.items() if target == service]
        for alias in dict.fromkeys((*network.aliases, *links)):
            label = alias.lower()
            if pods[service].label == label or label in {p.label for p in pods.values()}:
                continue
            if names.label_1035(label):
                pods[service].note("networks", f"{alias!r} is not a valid DNS label: reach it as {pods[service].label}")
                continue
            owners.setdefault(label, []).append(service)
    for name, owning in sorted(owners.items()):
        if len(owning) > 1:
            # Several services share this name, so select their pods by a label.
            for service in owning:
                pods[service].labels[f"{naming.ALIAS}{name}"] = "true"
        selector = {f"{naming.ALIAS}{name}": "true"} if len(owning) > 1 else {naming.SERVICE: pods[owning[0]].label}
        ports = sorted({port for service in owning for port in networks[service].ports})
        yield _service(name, selector, {
            "clusterIP": "None",
            "publishNotReadyAddresses": True,
            **({"ports": [_entry(number, protocol) for number, protocol in ports]} if ports else {}),
        })  # fmt: skip
    for service, network in networks.items():
        selector = {naming.SERVICE: pods[service].label}
        for kind, suffix in (("LoadBalancer", "published"), ("NodePort", "any-port")):
            chosen = [p for p in network.published if (p[2] is None) == (kind == "NodePort")]
            if chosen:
                entries = [{**_entry(outer or number, protocol), "targetPort": number}
                           for number, protocol, outer in chosen]  # fmt: skip
                spec: Document = {"type": kind, "ports": entries}
                if kind == "LoadBalancer" and len(entries) > _MANY_PORTS:
                    spec["allocateLoadBalancerNodePorts"] = False
                yield _service(f"{pods[service].label}-{suffix}", selector, spec)


def _entry(number: int, protocol: str) -> Document:
    return {"name": f"{protocol.lower()}-{number}", "port": number, "protocol": protocol}


def _service(name: str, selector: Mapping[str, str], spec: Document) -> Document:
    metadata = {"name": name}
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {**spec, "selector": dict(selector)}}


def policies(networks: Mapping[str, Network], pods: Mapping[str, Pod]) -> Iterable[Document]:
    """Isolate services that share no network. Empty if all are on the same networks."""
    if len({frozenset(n.networks) for n in networks.values()}) < 2:
        return
    for name in sorted({name for network in networks.values() for name in network.networks}):
        label = {f"{naming.NETWORK}{naming.label(name)}": "true"}
        for service, network in networks.items():
            if name in network.networks:
                pods[service].labels |= label
        peers = [{"podSelector": {"matchLabels": label}}]
        yield _policy(f"network-{naming.label(name)}", label, [{"from": peers}])
    for service, network in networks.items():
        if network.published:
            published: list[Document] = [
                {"port": target, "protocol": protocol} for target, protocol, _ in network.published
            ]
            label = {naming.SERVICE: pods[service].label}
            yield _policy(f"published-{pods[service].label}", label, [{"ports": published}])


def _policy(name: str, selector: Mapping[str, str], ingress: list[Document]) -> Document:
    spec = {"podSelector": {"matchLabels": dict(selector)}, "policyTypes": ["Ingress"], "ingress": ingress}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec}
