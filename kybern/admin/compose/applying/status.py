"""Finds a project's services in the cluster by their names in the file, and says how each is doing."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from kybern.admin.compose import naming
from kybern.admin.compose.applying import rollout
from kybern.admin.compose.applying.objects import WORKLOADS, ProjectClient, containers_of, format_name, name_of
from kybern.admin.compose.mounted import Kind, locations_of
from kybern.admin.compose.ownership import Document
from kybern.admin.compose.project import did_you_mean
from kybern.errors import UserError
from kybern.explain.model import State
from kybern.findings import Finding


class ServiceStatus(msgspec.Struct, frozen=True):
    """One service, as `kybern status --compose` shows it."""

    service: str
    workload: str
    state: State
    detail: str
    # As a file writes them: `8080:80`.
    ports: list[str]
    # The claims and the folders of nodes that it mounts.
    data: list[str]
    finding: Finding | None


async def find_services(client: ProjectClient, names: Sequence[str]) -> dict[str, Document]:
    """The workloads of these services, or of all, by the name of the service's container.

    A client without a project finds the services of any project in its namespace.

    Raises:
        UserError: when there is no such service.
        StatusError: the API refuses, or cannot be reached.
    """
    workloads = await client.labelled(*WORKLOADS)
    services = {container["name"]: workload for workload in workloads for container in containers_of(workload)}
    for name in names:
        if naming.label(name) not in services:
            problem = f"the namespace {client.namespace} has no Compose service {name}{did_you_mean(name, services)}"
            raise UserError(problem, "" if client.project else "name any other object as KIND/NAME, such as deploy/web")
    if not services:
        raise UserError(f"there is nothing of {client.project} in the namespace {client.namespace}")
    return {label: services[label] for label in sorted(map(naming.label, names) if names else services)}


async def project_status(client: ProjectClient, names: Sequence[str]) -> list[ServiceStatus]:
    """The state of these services, or of all. It raises what `find_services` does."""
    services, addresses = await asyncio.gather(find_services(client, names), client.labelled("Service"))
    result = []
    for service, workload in services.items():
        explanation = await rollout.explain(client, name := name_of(workload))
        state, detail, finding = State.UNKNOWN, "the API does not explain it", None
        if explanation is not None:
            state = State.UNKNOWN if explanation.unknown else explanation.state
            detail, finding = explanation.chain[0].says, explanation.finding
        locations = locations_of(workload)[service].values()
        data = {each.claim or f"{each} (no backup)" for each in locations if each.kind is not Kind.FILES}
        ports = _published_ports(service, addresses)
        result.append(ServiceStatus(service, format_name(name), state, detail, ports, sorted(data), finding))
    return result


def _published_ports(service: str, addresses: Sequence[Document]) -> list[str]:
    outer = {"LoadBalancer": "port", "NodePort": "nodePort"}
    return [
        f"{port[outer[spec['type']]]}:{port['targetPort']}/{port['protocol'].lower()}".removesuffix("/tcp")
        for spec in (address["spec"] for address in addresses)
        if spec["type"] in outer and spec.get("selector", {}).get(naming.SERVICE) == service
        for port in spec["ports"]
    ]
