"""Groups workloads into applications, each with its addresses, its version and the state of its backups. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import islice

from kybern.api.types import Object
from kybern.key import Key
from kybern.struct import Frozen
from master.explain.cluster_state import AnyObject
from master.rest.summaries import addresses
from master.rest.summaries.addresses import Address
from master.rest.summaries.volumes import Protection, Volume, weakest
from master.rest.summaries.workloads import ApplicationName, Workload

_VERSION = "app.kubernetes.io/version"
# The answer must not grow with the product of a tenant's workloads, Services and routes.
_MAX_PER_OBJECT = 20
_SHORT_DIGEST_LENGTH = 12


class Member(Frozen, rename="camel"):
    """An object on which an application's health depends."""

    kind: str
    name: str
    uid: str
    resource_version: str
    # Only workloads have these.
    pod_labels: dict[str, str] | None = None


class Application(Frozen):
    """A Compose project, a Helm release, or a workload that belongs to neither."""

    namespace: str
    name: str
    kind: str
    version: str
    members: tuple[Member, ...]
    addresses: tuple[Address, ...]
    # None if the application has no volumes.
    backup: Protection | None
    # Whether it is scaled to 0, which `kybern why` takes for no fault.
    stopped: bool


class Site(Frozen):
    """An address, the object that provides it, and the Service to which it leads."""

    address: Address
    source: Member
    namespace: str
    service: str


def sites_of(objects: Mapping[str, Sequence[AnyObject]], certified: Container[str], node_address: str) -> list[Site]:
    """The addresses of the Ingresses, HTTPRoutes and Services among `objects`, which are by kind."""
    gateways = {gateway.key: gateway for gateway in objects["Gateway"]}

    def provided(source: AnyObject) -> Iterator[tuple[str, Address]]:
        if source.kind == "Ingress":
            return addresses.of_ingress(source, certified)
        if source.kind == "HTTPRoute":
            return addresses.of_route(source, gateways, certified)
        return ((source.name, address) for address in addresses.of_service(source, node_address))

    return [
        Site(address, _member(source), source.namespace, service)
        for kind in ("Ingress", "HTTPRoute", "Service")
        for source in objects[kind]
        for service, address in provided(source)
    ]


def applications_of(
    workloads: Sequence[Workload], services: Sequence[AnyObject], sites: Sequence[Site], volumes: Sequence[Volume]
) -> list[Application]:
    """The applications, by namespace and name."""
    groups: dict[ApplicationName, list[Workload]] = defaultdict(list)
    sites_by_service: dict[Key, list[Site]] = defaultdict(list)
    data: dict[ApplicationName, list[Volume]] = defaultdict(list)
    for workload in workloads:
        groups[workload.application].append(workload)
    for site in sites:
        sites_by_service[Key(site.namespace, site.service)].append(site)
    for volume in volumes:
        for name in volume.applications:
            data[name].append(volume)
    selecting = _selecting(workloads, services)

    def sites_to(workload: Workload) -> list[Site]:
        reaching = (site for service in selecting[workload.uid] for site in sites_by_service[service.key])
        return list(islice(reaching, _MAX_PER_OBJECT))

    def application(name: ApplicationName, group: Sequence[Workload]) -> Application:
        # Host names come before the addresses of published ports.
        own = sorted((site for each in group for site in sites_to(each)), key=lambda s: s.source.kind == "Service")
        members = [_member(each) for workload in group for each in (workload, *selecting[workload.uid])]
        unique = {member.uid: member for member in (*members, *(site.source for site in own))}
        reachable = dict.fromkeys([*(site.address for site in own), *_host_ports(group)])
        version = _version(next(filter(sites_to, group), group[0]))
        backup = weakest(data[name])
        # A Job has no replicas, and ends by itself.
        stopped = {each.spec.get("replicas") for each in group if each.kind != "Job"} == {0}
        return Application(
            name.namespace, name.name, name.kind, version, tuple(unique.values()), tuple(reachable), backup, stopped
        )

    return [application(name, groups[name]) for name in sorted(groups)]


def _selecting(workloads: Sequence[Workload], services: Sequence[AnyObject]) -> dict[str, list[AnyObject]]:
    """The Services that select each workload's pods, by the workload's uid."""
    labelled: dict[tuple[str, str, str], set[str]] = defaultdict(set)
    for workload in workloads:
        for key, value in workload.pod_labels.items():
            labelled[workload.namespace, key, value].add(workload.uid)
    selecting: dict[str, list[AnyObject]] = defaultdict(list)
    for service in services:
        if sets := [labelled[service.namespace, k, v] for k, v in service.wanted.get("selector", {}).items()]:
            for uid in islice(min(sets, key=len).intersection(*sets), _MAX_PER_OBJECT):
                selecting[uid].append(service)
    return selecting


def _member(subject: Object) -> Member:
    labels = subject.pod_labels if isinstance(subject, Workload) else None
    return Member(subject.kind, subject.name, subject.uid, subject.metadata.resource_version, labels)


def _host_ports(workloads: Sequence[Workload]) -> Iterator[Address]:
    ports = (port for each in workloads for container in each.containers for port in container.get("ports", ()))
    return (Address(f"port {port['hostPort']} of its node") for port in ports if port.get("hostPort"))


def _version(workload: Workload) -> str:
    """The version in its label, or else its first image without the registry."""
    image = next((str(container.get("image", "")) for container in workload.containers), "")
    name, _, digest = image.rpartition("/")[2].partition("@sha256:")
    return workload.metadata.labels.get(_VERSION) or (f"{name}@{digest[:_SHORT_DIGEST_LENGTH]}" if digest else name)
