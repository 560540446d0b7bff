"""Converts service names to Services, published ports to load balancers, and networks to NetworkPolicies.

Each service name becomes a headless Service. A second Service gives the name an address that outlives the pods, and
leads to them on every port, to unhealthy ones too if there are no others. Nodes that cannot route such an address
answer with the pods' own. Published ports get further Services, on the hosts' addresses.

`conversion.py` calls `read` for each service, which collects its ports, aliases and networks in a `Network`. Once all
are read, `services` and `policies` build the objects, and add the labels that those select to the pods.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from cli.compose import naming
from cli.compose.convert.service.pod_builder import PodBuilder, ProjectBuilder
from cli.compose.convert.service.workload import is_single
from cli.compose.errors import ComposeError
from cli.compose.load.definitions import declared_name, is_external
from cli.compose.load.fields import Fields
from cli.compose.load.project import Project
from cli.compose.load.short_syntax import PORT_CHOICE
from cli.compose.notes import Remark
from kybern.api import wellknown
from kybern.api.records.compose import docker_network, isolation
from kybern.api.syntax import names
from kybern.document import Document

KIND = "Network"
_LOCALHOST = ("127.0.0.1", "localhost")
_STABLE_SUFFIX = "stable-ip"
# The API requires at least one port in a Service with a cluster IP. Port 9 is the discard port.
_PLACEHOLDER_PORT = {"name": "all", "port": 9, "protocol": "UDP"}
_DEFAULT = "default"
_OFF = ("false", "0")
_DNS_NAME = re.compile(r"[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")
_ONE_NETWORK = Remark("pods have one interface, on the cluster's network")
_NO_ADDRESSES = Remark("containers have addresses of the cluster's network")
_ATTACHMENT_NOTES: Mapping[str, str] = {
    **dict.fromkeys(("priority", "gw_priority", "interface_name", "driver_opts"), _ONE_NETWORK),
    **dict.fromkeys(("mac_address", "link_local_ips"), "containers have addresses of their own"),
}
_DEFINITION_NOTES: Mapping[str, str] = {
    **dict.fromkeys(("ipam", "enable_ipv4", "enable_ipv6"), _NO_ADDRESSES),
    "name": "",
    "attachable": Remark("other projects join a network by its `name`"),
    "labels": Remark("a network is no object here"),
    "internal": "",
}
_BRIDGE = "com.docker.network.bridge."
_BRIDGE_OPTIONS = tuple(_BRIDGE + name for name in ("enable_icc", "enable_ip_masquerade", "host_binding_ipv4"))


class PublishedPort(NamedTuple):
    """A container's port, and the port outside that leads to it. `outer` is None if any port will do."""

    target: int
    protocol: str
    outer: int | None


@dataclass
class Network:
    """A service's network settings."""

    # Ports of the container: number and protocol.
    ports: dict[tuple[int, str], None] = field(default_factory=dict)
    published: list[PublishedPort] = field(default_factory=list)
    # The ports that are published only on 127.0.0.1.
    on_localhost: list[PublishedPort] = field(default_factory=list)
    aliases: list[str] = field(default_factory=list)
    networks: list[str] = field(default_factory=list)
    # The aliases from `links`, each with the service that it stands for.
    links: dict[str, str] = field(default_factory=dict)
    # The container ports that are published with `mode: host`, only on the pod's own node.
    on_host: list[tuple[int, str]] = field(default_factory=list)
    # Whether all of its networks are internal, so that it has no other way in or out.
    internal: bool = False
    # Whether its name resolves to a stable cluster IP (`endpoint_mode: vip`), rather than to its pods' addresses.
    stable: bool = False


def read(pod: PodBuilder) -> Network:
    """Read the fields that concern the network."""
    network = Network()
    mode = pod.fields.text("network_mode") or pod.fields.text("net") or ""
    if mode == "host":
        pod.spec |= {"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"}
    elif mode not in ("", "bridge", "default", "none"):
        # Refuse the service. Such a mode often confines it to a VPN, which it must not run without.
        pod.refuse("network_mode", f"{mode}: name a service of this apply, as service:NAME")
    _names(pod, network)
    if mode not in ("host", "none"):
        network.stable = _endpoint_mode(pod) == "vip"
        pod.annotations[docker_network.DOCKER_DNS] = "true"
    if mode == "none":
        network.networks = []
    pod.labels |= _shared_labels(pod, network)
    network.internal = mode != "host" and all(_is_internal(pod.building, name) for name in network.networks)
    for port in pod.fields.sections("ports"):
        _port(pod, port, network, host_network=mode == "host")
    for text in pod.fields.texts("expose"):
        first, _, protocol = text.partition("/")
        low, _, high = first.partition("-")
        if not low.isdecimal() or (high and not high.isdecimal()) or not 0 < int(low) <= int(high or low) <= 65535:
            raise ComposeError(f"{pod.fields.path}.expose: {text!r} is not a port")
        if int(high or low) - int(low) < 100:
            network.ports |= {(n, (protocol or "tcp").upper()): None for n in range(int(low), int(high or low) + 1)}
        else:
            pod.remark("expose", f"{text} is not listed in the pod; other services reach every port anyway")
    if ports := network.ports:
        pod.container.setdefault("ports", [])
        declared_ports = {(p["containerPort"], p["protocol"]) for p in pod.container["ports"]}
        pod.container["ports"] += [
            {"containerPort": n, "protocol": p} for n, p in ports if (n, p) not in declared_ports
        ]
    return network


def _endpoint_mode(pod: PodBuilder) -> str:
    deploy = pod.fields.section("deploy")
    mode = deploy.text("endpoint_mode") or "vip"
    if mode not in ("vip", "dnsrr"):
        raise deploy.wrong("endpoint_mode", mode, "vip or dnsrr")
    pod.fields.put("deploy", deploy.left())
    return mode


def take_host_gateways(pod: PodBuilder) -> None:
    """Move the `host-gateway` entries of `extra_hosts` to an annotation. Only the pod's node knows that address."""
    entries = pod.fields.texts("extra_hosts")
    gateways = [entry for entry in entries if entry.endswith("=host-gateway")][: docker_network.MAX_NAMES]
    services = pod.building.project.services
    if services[pod.service].get("network_mode") in ("host", "none"):
        gateways = []
    # A global service is on every node, so any address of a node leads to it.
    on_host = [
        name
        for name, each in services.items()
        if gateways and each.get("network_mode") == "host" and (each.get("deploy") or {}).get("mode") != "global"
    ]
    if on_host:
        pod.annotations[docker_network.HOST_GATEWAY_SERVICE] = pod.building.labels[on_host[0]]
    if len(on_host) > 1:
        text = f"host-gateway is the server of {on_host[0]}; keep {', '.join(on_host)} together with `deploy.placement`"
        pod.note("extra_hosts", text)
    if gateways:
        pod.annotations[docker_network.HOST_GATEWAY_NAMES] = ",".join(entry.partition("=")[0] for entry in gateways)
    pod.fields.put("extra_hosts", [entry for entry in entries if entry not in gateways])


def note_definitions(building: ProjectBuilder) -> None:
    """Add a note for each setting in the top-level `networks:` that has no effect on the cluster's network."""
    for name in building.project.networks:
        definition, path = _definition(building, name), f"networks.{name}"
        if definition.external():
            if not shared_label(building.project, name):
                building.notes.add("", path, "it is one of Docker's own networks; write `network_mode` instead")
            continue
        if (driver := definition.text("driver") or "bridge") not in ("bridge", "overlay"):
            building.notes.add("", f"{path}.driver", f"{driver}: pods are on the cluster's network instead")
        if options := sorted(definition.pairs("driver_opts").keys() - _BRIDGE_OPTIONS):
            text = Remark(f"{', '.join(options)}: the cluster's network has settings of its own")
            building.notes.add("", f"{path}.driver_opts", text)
        building.notes.leftovers("", definition, _DEFINITION_NOTES, f"{path}.")


def shared_label(project: Project, key: str) -> str:
    """Return the label of a network that other projects can join, as it is external or has a name. Otherwise ""."""
    definition = project.networks.get(key)
    name = declared_name(key if is_external("networks", key, definition) else "", definition)
    if name in ("", "host", "none"):
        return ""
    return naming.SHARED_NETWORK + (naming.label(name) if "/" in name or names.qualified(name) else name)


def external(project: Project) -> list[tuple[str, str]]:
    """Return the file's external networks as entries of `ConvertedProject.external`, each named by its label."""
    keys = (key for key, definition in project.networks.items() if is_external("networks", key, definition))
    return [(KIND, shared_label(project, key)) for key in keys]


def _shared_labels(pod: PodBuilder, network: Network) -> dict[str, str]:
    return {label: "true" for name in network.networks if (label := shared_label(pod.building.project, name))}


def _definition(building: ProjectBuilder, name: str) -> Fields:
    return Fields(building.project.networks.get(name), f"networks.{name}")


def _bridge_option(building: ProjectBuilder, name: str, option: str) -> str:
    options = _definition(building, name).pairs("driver_opts")
    return (options.get(_BRIDGE + option) or "").lower()


def _is_internal(building: ProjectBuilder, name: str) -> bool:
    return (
        _definition(building, name).flag("internal") or _bridge_option(building, name, "enable_ip_masquerade") in _OFF
    )


def _port(pod: PodBuilder, port: Fields, network: Network, *, host_network: bool) -> None:
    target, published = port.whole("target"), port.whole("published")
    protocol, address = (port.text("protocol") or "tcp").upper(), port.text("host_ip") or ""
    mode = port.text("mode") or "ingress"
    if choice := port.text(PORT_CHOICE):
        pod.remark("ports", f"{target} is published on {published}, the first of {choice}")
    unnamed = Remark("ports are named after their protocol and number")
    pod.building.notes.leftovers(pod.service, port, {"name": unnamed, "app_protocol": unnamed}, "ports.")
    if not target or protocol not in ("TCP", "UDP", "SCTP") or mode not in ("ingress", "host"):
        raise ComposeError(f"{port.path} must have a target, and tcp or udp as its protocol")
    network.ports[target, protocol] = None
    unpublished = f"{target} is not published" + (f" on {published}" if published else "")
    if host_network:
        pod.remark("ports", f"{unpublished}: it is on the host's network")
        return
    defaults = (_bridge_option(pod.building, name, "host_binding_ipv4") for name in network.networks)
    address = address or next(filter(None, defaults), "")
    if network.internal:
        pod.note("ports", f"{unpublished}: the service has no network that leads outside")
        return
    bound = address not in ("", "0.0.0.0", "::")
    if bound and not (address in _LOCALHOST and published and protocol != "SCTP"):
        advice = f"bind it to 127.0.0.1 or to no address, as in 127.0.0.1:{published or target}:{target}"
        pod.note("ports", f"{target} is bound to {address}, so it is not published; {advice}")
        return
    others = network.on_localhost if bound else network.published
    is_taken = any(each.target != target and (each.protocol, each.outer) == (protocol, published) for each in others)
    if mode == "host" and published and not bound:
        entry = {"containerPort": target, "hostPort": published, "protocol": protocol}
        pod.container.setdefault("ports", []).append(entry)
        network.on_host.append((target, protocol))
    elif published and is_taken:
        pod.note("ports", f"{target} is not published: {published} leads to another port")
    elif (new := PublishedPort(target, protocol, published)) not in others:
        others.append(new)


def _names(pod: PodBuilder, network: Network) -> None:
    """Read the service's aliases and networks."""
    if name := pod.fields.text("container_name"):
        network.aliases.append(name)
    if name := pod.building.project.services[pod.service].get("hostname"):
        network.aliases.append(str(name))
    declared = pod.building.project.networks
    for name, entry in pod.fields.named("networks").items():
        if name not in declared and name != _DEFAULT:
            raise ComposeError(f"{pod.fields.path}.networks: the file has no network {name}")
        network.networks.append(name)
        network.aliases += entry.texts("aliases")
        if addresses := ", ".join(filter(None, (entry.text("ipv4_address"), entry.text("ipv6_address")))):
            pod.note("networks", f"{addresses}: containers have no fixed addresses; use the name {pod.service}")
        pod.building.notes.leftovers(pod.service, entry, _ATTACHMENT_NOTES, "networks.")
    network.networks = network.networks or [_DEFAULT]
    for link in pod.fields.texts("links"):
        service, _, alias = link.partition(":")
        if service not in pod.building.project.services:
            pod.note("links", f"there is no service {service} in this apply")
        elif alias and alias != service:
            network.links[alias] = service
    if pod.label != pod.service:
        pod.remark("name", f"its objects are called {pod.label}; both names resolve")


def _owners(networks: Mapping[str, Network], pods: Mapping[str, PodBuilder]) -> dict[str, list[str]]:
    """Return the services that each DNS name resolves to, and add a note for each alias that cannot be used."""
    owners = {pod.label: [service] for service, pod in pods.items()}
    labels = set(owners)
    for service, network in networks.items():
        links = [alias for other in networks.values() for alias, target in other.links.items() if target == service]
        for name, alias in {alias.lower(): alias for alias in (service, *network.aliases, *links)}.items():
            if name == pods[service].label:
                continue
            if name in labels:
                pods[service].note("networks", f"{alias!r} leads only to the service of that name")
            elif not _DNS_NAME.fullmatch(name):
                pods[service].note("networks", f"{alias!r} is not a valid DNS name: reach it as {pods[service].label}")
            else:
                owners.setdefault(name, []).append(service)
    return owners


def services(networks: Mapping[str, Network], pods: Mapping[str, PodBuilder]) -> Iterable[Document]:
    """Yield the Services for all service names and aliases, and for the stable addresses and published ports."""
    owners = _owners(networks, pods)
    # A DNS name that is not a valid Service name, such as `db.local`, goes into an annotation of a Service that leads
    # to the same pods.
    further: dict[str, list[str]] = {}
    for name in sorted(name for name in owners if names.label_1035(name)):
        owning = owners.pop(name)
        shared = f"{naming.label(name)}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
        label = pods[owning[0]].label if len(owning) == 1 else shared
        owners.setdefault(label, owning)
        further.setdefault(label, []).append(name)
    for service, pod in pods.items():
        # Compose gives this name to a service's first container.
        project = pod.building.project
        container = f"{project.variables.get('COMPOSE_PROJECT_NAME', project.name)}-{service}-1".lower()
        if not project.services[service].get("container_name") and _DNS_NAME.fullmatch(container):
            further.setdefault(pod.label, []).append(container)
        if hostname := _lasting_hostname(pod):
            further.setdefault(pod.label, []).append(hostname)
    for name, owning in sorted(owners.items()):
        if len(owning) > 1:
            # Several services share this name, so select their pods by a label.
            for service in owning:
                pods[service].labels[f"{naming.ALIAS}{name}"] = "true"
        selector = {f"{naming.ALIAS}{name}": "true"} if len(owning) > 1 else {naming.SERVICE: pods[owning[0]].label}
        # `kubectl port-forward service/NAME` knows only the ports that are listed here.
        exposed = {port for service in owning if (image := pods[service].image) for port in image.ports}
        ports = sorted(exposed | {port for service in owning for port in networks[service].ports})
        spec: Document = {"clusterIP": "None", "publishNotReadyAddresses": True}
        if ports:
            spec["ports"] = [service_port(number, protocol) for number, protocol in ports]
        annotations = {wellknown.DNS_NAMES: ",".join(further[name])} if name in further else {}
        if len(owning) <= docker_network.MAX_NAMES and all(networks[service].stable for service in owning):
            stable = (_free_name(f"{pods[service].label}-{_STABLE_SUFFIX}", owners) for service in owning)
            annotations[docker_network.STABLE_ADDRESSES] = ",".join(stable)
        document = _service(name, selector, spec, annotations)
        shared_labels = {k: v for each in owning for k, v in _shared_labels(pods[each], networks[each]).items()}
        document["metadata"]["labels"] = {docker_network.INGRESS_READY_ONLY: "true", **shared_labels}
        yield document
    for service, network in networks.items():
        yield from _addresses(pods[service].label, network, owners)


def _lasting_hostname(pod: PodBuilder) -> str:
    """Return the default host name of a service with one replica and a volume, or "" if it needs no DNS entry.

    Docker resolves every container's host name, and programs such as Kafka send their clients there.
    """
    if (
        not (pod.writes_to_volume or pod.anonymous)
        or not is_single(pod)
        or pod.spec.keys() & {"hostname", "hostNetwork"}
    ):
        return ""
    return pod.building.settings.mounted.record.hostnames.get(pod.label) or f"{pod.label}-0"


def _addresses(label: str, network: Network, taken: Collection[str]) -> Iterable[Document]:
    """Yield the Services for a service's stable address and for its published ports."""
    selector = {naming.SERVICE: label}
    if network.stable:
        spec: Document = {"publishNotReadyAddresses": True, "ports": [dict(_PLACEHOLDER_PORT)]}
        yield _service(
            _free_name(f"{label}-{_STABLE_SUFFIX}", taken), selector, spec, {docker_network.ALL_PORTS: "true"}
        )
    for kind, suffix, ports in (
        ("LoadBalancer", "published", [port for port in network.published if port.outer is not None]),
        ("NodePort", "any-port", [port for port in network.published if port.outer is None]),
        ("ClusterIP", "localhost", network.on_localhost),
    ):
        if ports:
            entries = [
                {**service_port(port.outer or port.target, port.protocol), "targetPort": port.target} for port in ports
            ]
            spec = {"type": kind, "ports": entries}
            annotations = {} if kind == "NodePort" else {docker_network.LOCALHOST: "true"}
            yield _service(_free_name(f"{label}-{suffix}", taken), selector, spec, annotations)


def _free_name(name: str, taken: Collection[str]) -> str:
    """Return the name, with a hash appended if a service or an alias has it already."""
    return f"{name[:54]}-{hashlib.sha256(name.encode()).hexdigest()[:8]}" if name in taken else name


def service_port(number: int, protocol: str) -> Document:
    """Return an entry of a Service's ports."""
    return {"name": f"{protocol.lower()}-{number}", "port": number, "protocol": protocol}


def _service(name: str, selector: Mapping[str, str], spec: Document, annotations: Mapping[str, str]) -> Document:
    metadata = {"name": name, **({"annotations": dict(annotations)} if annotations else {})}
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {**spec, "selector": dict(selector)}}


def policies(networks: Mapping[str, Network], pods: Mapping[str, PodBuilder]) -> Iterable[Document]:
    """Yield the NetworkPolicies that keep other projects out and the networks apart, and add their labels to pods."""
    if not pods:
        return
    building = next(iter(pods.values())).building
    labels = [key for pod in pods.values() for key in pod.labels]
    yield isolation.project_policy(building.project.name, building.namespace, labels)
    yield from _network_policies(building, networks, pods)
    for service, network in networks.items():
        if ports := [*((port.target, port.protocol) for port in network.published), *network.on_host]:
            yield isolation.published_policy(pods[service].label, pods[service].labels, ports)


def _network_policies(
    building: ProjectBuilder, networks: Mapping[str, Network], pods: Mapping[str, PodBuilder]
) -> Iterable[Document]:
    """Yield a policy for each network and internal service, or none if the project's default policy is enough."""
    names = sorted({name for network in networks.values() for name in network.networks})
    silent = {name for name in names if _bridge_option(building, name, "enable_icc") in _OFF}
    separated = len({frozenset(n.networks) for n in networks.values()}) > 1
    if not (separated or silent or any(n.internal for n in networks.values()) or _has_network_labels(building)):
        return
    own = _own_names(building, names)
    labels = {name: {f"{naming.NETWORK}{own[name]}": "true"} for name in names}
    shared = {name: filter(None, [shared_label(building.project, name)]) for name in names}
    peers = {name: isolation.peers(labels[name], shared[name]) for name in names if name not in silent}
    for name in names:
        admitted = [*peers.get(name, ()), isolation.guests(building.namespace)]
        policy = isolation.policy(f"network-{own[name]}", labels[name], [{"from": admitted}])
        # Docker's host reaches every container. The Ingress proxy and ports on localhost connect from any node.
        policy["metadata"]["annotations"] = {docker_network.ADMIT_NODES: "true"}
        yield policy
    for service, network in networks.items():
        label = pods[service].label
        for name in network.networks:
            pods[service].labels |= labels[name]
        if network.internal:
            egress = [{"to": peers[name]} for name in network.networks if name in peers]
            yield isolation.policy(f"internal-{label}", {naming.SERVICE: label}, [], egress)
            yield isolation.policy(f"one-off-{label}", {naming.ONE_OFF: label}, [], egress)


def _has_network_labels(building: ProjectBuilder) -> bool:
    """Return whether the project's pods have labels for their networks, or had them before `down`.

    They keep those. Without them, each pod would be replaced, and a policy that a user has added to the networks'
    policies would take the place of the default policy.
    """
    documents = (*building.settings.applied.values(), *building.settings.mounted.last_workloads)
    workloads = (each for each in documents if each.get("kind") in isolation.WORKLOADS)
    return any(isolation.networks_in(isolation.pod_labels_of(each)) for each in workloads)


def _own_names(building: ProjectBuilder, keys: Collection[str]) -> dict[str, str]:
    """Return the name that each network has in labels and policies.

    In a shared namespace it begins with the project's name, so that each project has its own `default`.
    """
    project = building.project.name
    # Stored (0.3.0): it added no such prefix, and the pods that it created keep their labels.
    is_legacy = any(("NetworkPolicy", f"network-{naming.label(key)}") in building.settings.applied for key in keys)
    prefix = "" if building.namespace == project or is_legacy else f"{project}-"
    return {key: naming.label(prefix + key) for key in keys}
