"""Finds a project's services in the cluster by their names in the Compose file, and reports the state of each."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from cli.compose import naming
from cli.compose.cluster import balancers, rollout
from cli.compose.cluster.objects import WORKLOADS, ProjectClient, containers_of, format_name, name_of
from cli.compose.load.project import did_you_mean
from cli.compose.mounted import Kind, locations_of
from cli.compose.ownership import Document
from kybern.api.errors import Reason, StatusError
from kybern.api.records.compose import docker_network
from kybern.errors import UserError
from kybern.explain.model import State
from kybern.findings import Finding
from kybern.formatting import several

STATUS_KINDS = (*WORKLOADS, "Service", "Ingress")
_MAX_WAYS_IN = 20
ALL_ADDRESSES = "0.0.0.0"


class ServiceStatus(msgspec.Struct, frozen=True):
    """One service, as `kybern compose ps` shows it."""

    service: str
    workload: str
    state: State
    detail: str
    # Its published ports in Compose's syntax, such as `8080:80`. One that does not answer ends in `(not served)`.
    ports: list[str]
    # The claims and the folders of nodes that it mounts.
    data: list[str]
    finding: Finding | None
    # The host names that lead to it through an Ingress.
    hosts: list[str]

    @property
    def ways_in(self) -> str:
        """The host names and ports for the column PORTS. No other command lists them, so only a long list is cut."""
        return several(self.hosts + self.ports, _MAX_WAYS_IN)


class Publisher(msgspec.Struct, frozen=True, rename="pascal"):
    """A published port, with the field names of `docker compose ps --format json`."""

    # `ALL_ADDRESSES`, 127.0.0.1, or the address of a cloud's load balancer.
    url: str = msgspec.field(name="URL")
    target_port: int
    published_port: int
    protocol: str


async def find_services(client: ProjectClient, names: Sequence[str]) -> dict[str, Document]:
    """Return the workloads of these services, or of all, by the name of the service's container.

    A client without a project finds the services of any project in its namespace.

    Raises:
        UserError: when there is no such service.
        StatusError: the API refuses, or cannot be reached.
    """
    return _by_service(client, await client.labelled(*WORKLOADS), names)


def _by_service(client: ProjectClient, workloads: Sequence[Document], names: Sequence[str]) -> dict[str, Document]:
    services = {container["name"]: workload for workload in workloads for container in containers_of(workload)}
    for name in names:
        if naming.label(name) not in services:
            problem = f"the namespace {client.namespace} has no Compose service {name}{did_you_mean(name, services)}"
            raise UserError(problem, "" if client.project else "name any other object as KIND/NAME, such as deploy/web")
    if not services:
        raise UserError(f"there is nothing of {client.project} in the namespace {client.namespace}")
    return {label: services[label] for label in sorted(map(naming.label, names) if names else services)}


async def status_of(
    client: ProjectClient, documents: Sequence[Document], names: Sequence[str], awaited: Sequence[ServiceStatus]
) -> list[ServiceStatus]:
    """Return the status of these services, or of all, given the objects of `STATUS_KINDS`."""
    services = _by_service(client, [each for each in documents if each["kind"] in WORKLOADS], names)
    addresses, ingresses = ([each for each in documents if each["kind"] == kind] for kind in ("Service", "Ingress"))
    explanations = await rollout.explain_all(client, set(map(name_of, services.values())))
    result = []
    for service, workload in services.items():
        explanation = explanations.get(name := name_of(workload))
        state, detail, finding = State.UNKNOWN, "the API does not explain it", None
        if explanation is not None:
            state = State.UNKNOWN if explanation.unknown else explanation.state
            detail, finding = explanation.chain[0].says, explanation.finding
        locations = locations_of(workload)[service].values()
        data = {each.claim or f"{each} (no backup)" for each in locations if each.kind is not Kind.FILES}
        spec = next(each for each in containers_of(workload) if each["name"] == service)
        ports = [_as_in_a_file(port, is_served) for port, is_served in _ports_of(spec, addresses)]
        hosts = _hosts(service, ingresses)
        result.append(ServiceStatus(service, format_name(name), state, detail, ports, sorted(data), finding, hosts))
    return result if names else result + [each for each in awaited if each.service not in services]


async def awaited_services(client: ProjectClient) -> list[ServiceStatus]:
    """Return a waiting status for each service of an unfinished deploy, to show if it has no workload yet."""
    try:
        stored = await client.find(naming.history_secret(client.project, naming.CURRENT))
    except StatusError as error:
        # The history is in Secrets, which the role `view` may not read.
        if error.reason != Reason.FORBIDDEN:
            raise
        return []
    if stored is None or naming.APPLIED in stored.get("data", ()):
        return []
    from cli.compose.cluster.history import History  # noqa: PLC0415 - slow, and most applies have finished

    revision = History.of(client.project, {name_of(stored): stored}).unfinished
    return [
        ServiceStatus(container["name"], "", State.WAITING, "the last apply has not created it", [], [], None, [])
        for workload in (revision.workloads if revision is not None else ())
        for container in containers_of(workload.document)
    ]


def publishers_of(container: Document, documents: Sequence[Document]) -> list[Publisher]:
    """Return the published ports of a service's container that answer, given the project's objects. Pure."""
    addresses = [each for each in documents if each["kind"] == "Service"]
    return [port for port, is_served in _ports_of(container, addresses) if is_served]


def _ports_of(container: Document, addresses: Sequence[Document]) -> Iterator[tuple[Publisher, bool]]:
    """Yield each published port, and whether it is served."""
    for address in addresses:
        spec = address["spec"]
        is_inner = spec["type"] == "ClusterIP"
        is_published = not is_inner or docker_network.LOCALHOST in address["metadata"].get("annotations", ())
        if is_published and spec.get("selector", {}).get(naming.SERVICE) == container["name"]:
            host = balancers.address_of(address) or ("127.0.0.1" if is_inner else ALL_ADDRESSES)
            unserved, outer = balancers.unserved_ports(address), "nodePort" if spec["type"] == "NodePort" else "port"
            for port in spec["ports"]:
                publisher = Publisher(host, port["targetPort"], port[outer], port["protocol"].lower())
                yield publisher, (port["protocol"], port["port"]) not in unserved
    for port in (port for port in container.get("ports", ()) if port.get("hostPort")):
        yield Publisher(ALL_ADDRESSES, port["containerPort"], port["hostPort"], port["protocol"].lower()), True


def _as_in_a_file(port: Publisher, is_served: bool) -> str:
    host = "" if port.url == ALL_ADDRESSES else f"{port.url}:"
    mapping = f"{host}{port.published_port}:{port.target_port}/{port.protocol}".removesuffix("/tcp")
    return mapping if is_served else f"{mapping} (not served)"


def _hosts(service: str, ingresses: Sequence[Document]) -> list[str]:
    """Return the host names that these Ingresses route to a service."""
    hosts = {
        rule.get("host", "*")
        for ingress in ingresses
        for rule in ingress["spec"].get("rules", ())
        for path in rule.get("http", {}).get("paths", ())
        if path["backend"].get("service", {}).get("name") == service
    }
    return sorted(hosts)
