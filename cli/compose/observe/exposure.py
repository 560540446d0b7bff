"""Checks whether a project's new ports and host names are taken elsewhere. Reads nodes, Services and Ingresses.

`observation.py` calls `conflicts` before each plan. A published port is served on the nodes' addresses, so only one
Service in the cluster can have it, and the nodes' Ingress proxy needs the ports 80 and 443.

Ports and hosts that the project has already are not examined, so a running project can always be deployed again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import RESOURCES, ObjectName, ProjectClient, name_of
from cli.compose.cluster.state import State
from cli.compose.convert.https.ingresses import certified_hosts
from cli.compose.mounted import Parent
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.pods.pod_security import is_confined
from kybern.api.records.compose.docker_network import LOCALHOST, asks_for
from kybern.api.types import Node, Service, ServicePort
from kybern.api.types.base import Object
from kybern.api.types.ingresses import AUTOSTARTED, DEFAULT_PORTS, RESERVED_HOSTS, SERVING, Ingress, proxy_ports
from kybern.config import settings
from kybern.config.cloud import balances_on_nodes, has_external_cloud
from kybern.config.models import Cluster
from kybern.formatting import command_line

T = TypeVar("T", bound=Object)


@dataclass(frozen=True)
class Others:
    """The cluster's nodes, Services, Ingresses and settings, without those that this deploy replaces or removes."""

    nodes: Sequence[Node]
    services: Sequence[Service]
    ingresses: Sequence[Ingress]
    settings: Cluster
    # Whether the Pod Security level of the project's namespace forbids ports of the host.
    is_confined: bool

    def holder(self, port: ServicePort) -> Service | None:
        """Return the Service that serves this port on the nodes' addresses, if there is one."""
        addresses = {text for node in self.nodes for text in node.serving_ips}
        for service in (service for service in self.services if _lists(service, port)):
            if any(entry.ip in addresses and entry.serves(port) for entry in service.status.load_balancer.ingress):
                return service
        return None


async def conflicts(
    client: ProjectClient, manifests: Sequence[Document], state: State, removed: Collection[ObjectName], *, force: bool
) -> list[Note]:
    """Return notes about new ports and hosts that would not be served, or that this user has no right to check.

    Raises:
        StatusError: the API cannot be reached.
    """
    ports = [pair for document in manifests if document["kind"] == "Service" for pair in _new_ports(document, state)]
    ingresses = [
        msgspec.convert(d, Ingress) for d in manifests if d["kind"] == "Ingress" and name_of(d) not in state.owned
    ]
    if not ports and not ingresses:
        return []
    try:
        others = await read_others(client, {*removed, *map(name_of, manifests)}, state.record.parent)
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        names = {service.spec.selector[naming.SERVICE] for service, _ in ports if service.spec.type == "LoadBalancer"}
        text = "you may not see whether another project has them; `compose ps` marks those that are taken"
        unchecked = [Note(name, "ports", text, inherited=True) for name in sorted(names)]
        for host, name in {each.spec.rules[0].host: each.name for each in ingresses}.items():
            command = f"kybern why ingress/{name} -n {client.namespace}"
            text = f"you may not see whether another project has {host}; `{command}` says whether it is served"
            unchecked.append(Note("", "https", text, inherited=True))
        return unchecked
    blocks = Weight.DIFFERENCE if force else Weight.BLOCKS
    notes = [note for service, port in ports for note in _about_port(service, port, others, blocks)]
    if has_external_cloud(others.settings):
        text = "the cloud makes a load balancer for them, which you pay for, and which is usually public"
        balanced = (service for service, _ in ports if service.spec.type == "LoadBalancer")
        notes += (Note(service.spec.selector[naming.SERVICE], "ports", text, Weight.DATA) for service in balanced)
    notes += [note for ingress in ingresses for note in _about_host(ingress, others, blocks, state.record.original)]
    certified = {host for hosts in certified_hosts(manifests).values() for host in hosts}
    if not others.settings.acme.email and any(each.spec.rules[0].host not in certified for each in ingresses):
        text = "certificates need one setting: `kybern config set acme.email=ADDRESS`"
        notes.append(Note("", "https", text, Weight.REMARK))
    return list(dict.fromkeys(notes))


def _new_ports(document: Document, state: State) -> Iterator[tuple[Service, ServicePort]]:
    service = msgspec.convert(document, Service)
    if asks_for(service, LOCALHOST):
        present = state.owned.get(name_of(document))
        known = _published(msgspec.convert(present, Service)) if present else set()
        yield from ((service, port) for port in service.spec.ports if port.name not in known)


def _published(service: Service) -> set[str]:
    """Return the names of a Service's ports that answer on the nodes.

    There are none after an import with --staging, which keeps the Service but does not publish it.
    """
    is_published = service.spec.type != "ClusterIP" or asks_for(service, LOCALHOST)
    return {port.name for port in service.spec.ports if is_published}


async def read_others(client: ProjectClient, own: Collection[ObjectName], parent: Parent | None) -> Others:
    """Read the cluster's nodes, settings, Services and Ingresses, without the `own` objects. Raises StatusError."""
    # During a rename, the old project's ports and hosts do not count, because it is about to give them up.
    old = (parent.namespace, parent.project) if parent and parent.phase and not parent.is_copy else None

    async def listed(view: type[T]) -> list[T]:
        kind = view.__name__
        objects = (msgspec.json.decode(item, type=view) for item in (await client.api.list(RESOURCES[kind])).items)
        objects = (each for each in objects if (each.namespace, each.metadata.labels.get(naming.PROJECT)) != old)
        return [each for each in objects if each.namespace != client.namespace or (kind, each.name) not in own]

    stored = await ProjectClient(client.api, client.project, settings.NAMESPACE).find(("ConfigMap", settings.NAME))
    try:
        cluster = settings.overlay(Cluster(), settings.parse((stored or {}).get("data", {}).get(settings.KEY, "")))
    except ValueError:
        # A newer cluster may have settings that this command does not know.
        cluster = Cluster(load_balancer_addresses=[])
    namespace = await client.find(("Namespace", client.namespace))
    confined = namespace is not None and is_confined(namespace["metadata"].get("labels", {}))
    return Others(await listed(Node), await listed(Service), await listed(Ingress), cluster, confined)


def _about_port(service: Service, port: ServicePort, others: Others, blocks: Weight) -> Iterator[Note]:
    name = service.spec.selector[naming.SERVICE]
    if service.spec.type != "LoadBalancer":
        if reason := _why_not_on_localhost(port, others):
            yield Note(name, "ports", f"{port.port} is not served on localhost, because {reason}")
    elif holder := others.holder(port):
        yield Note(
            name, "ports", f"the servers' port {port.port} is taken by {_owner_of(holder)}; choose another", blocks
        )
    elif _is_the_proxys(port, others):
        remedy = f"--https {name}:{port.target_port}=HOST puts it behind the proxy; --force-conflicts skips this check"
        yield Note(name, "ports", f"the proxy of the sites has the servers' port {port.port}; {remedy}", blocks)


def _owner_of(service: Service) -> str:
    project, name = service.metadata.labels.get(naming.PROJECT), service.spec.selector.get(naming.SERVICE)
    return f"the service {name} of the project {project}" if project and name else f"the Service {service.key}"


def _why_not_on_localhost(port: ServicePort, others: Others) -> str:
    if others.is_confined:
        return "the namespace's Pod Security level allows no ports of the host"
    if port.protocol == "TCP" and port.port in DEFAULT_PORTS.values():
        return "the port is kept free for the Ingress proxy"
    holders = (service for service in others.services if asks_for(service, LOCALHOST) and _lists(service, port))
    return next((f"{_owner_of(service)} has it" for service in holders), "")


def _is_the_proxys(port: ServicePort, others: Others) -> bool:
    """Return whether the Ingress proxy listens on this port on every node, and will go on doing so."""
    if port.protocol != "TCP" or not balances_on_nodes(others.settings) or not others.nodes:
        return False
    # Address pools from `kybern init` are not among the stored settings, and show only in the Services that use them.
    assigned = {entry.ip for service in others.services for entry in service.status.load_balancer.ingress}
    if assigned - {text for node in others.nodes for text in node.serving_ips}:
        return False
    # A proxy that has started by itself ends with the last Ingress.
    stays = bool(others.ingresses) or all(node.metadata.labels.get(SERVING) != AUTOSTARTED for node in others.nodes)
    return stays and all(port.port in proxy_ports(node).values() for node in others.nodes)


def _about_host(ingress: Ingress, others: Others, blocks: Weight, original: Parent | None) -> Iterator[Note]:
    host = ingress.spec.rules[0].host
    holders = (others.holder(ServicePort(number)) for number in DEFAULT_PORTS.values())
    if not any(map(proxy_ports, others.nodes)) and (holder := next(filter(None, holders), None)):
        remedy = (
            "--remove-orphans removes it"
            if holder.namespace == ingress.namespace
            else "put its project behind --https too"
        )
        yield Note(
            "",
            "https",
            f"sites need the ports 80 and 443, and {_owner_of(holder)} has one; {remedy}",
            blocks,
        )
    rivals = [other for other in others.ingresses if any(rule.host == host for rule in other.spec.rules)]
    for other in rivals:
        weight = Weight.BLOCKS if original and original.namespace == other.namespace else Weight.DIFFERENCE
        yield Note("", "https", f"the Ingress {other.key} has rules for {host} too, and the older rules win", weight)
    # A reservation shuts out every namespace that lacks it, so the command names them all.
    namespaces = sorted({each.namespace for each in (ingress, *rivals)})
    if len(namespaces) > 1 and not original and all(_paths(ingress).isdisjoint(_paths(other)) for other in rivals):
        command = command_line("kubectl", "annotate", "namespace", *namespaces, f"{RESERVED_HOSTS}={host}")
        yield Note("", "https", f"to share {host}, so that the longest path wins: `{command}`")


def _paths(ingress: Ingress) -> set[str]:
    return {entry.path for rule in ingress.spec.rules if rule.http for entry in rule.http.paths}


def _lists(service: Service, port: ServicePort) -> bool:
    return any((own.protocol, own.port) == (port.protocol, port.port) for own in service.spec.ports)
