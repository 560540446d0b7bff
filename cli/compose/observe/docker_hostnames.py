"""Asks this computer's Docker for the host names under which services have written the data that a deploy copies.

RabbitMQ and others keep their data in a folder with the host's name, and would start empty under another name.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress

from cli.compose import naming
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.storage import local_docker
from cli.compose.convert.storage.local_docker import Container, DockerError
from cli.compose.images.docker_builds import has_docker
from cli.compose.mounted import DOCKER_HOSTNAME
from cli.compose.observe.claim_sources import new_claims


def of_moving_services(converted: ConvertedProject, state: State) -> dict[str, str]:
    """Return by DNS label Docker's host names of the services with data that are new to the cluster. Blocks."""
    stateful = {w.document["metadata"]["name"] for w in converted.workloads if w.document["kind"] == "StatefulSet"}
    mounted = state.mounted()
    services = stateful - {*mounted.services, *mounted.record.last_images, *mounted.record.hostnames}
    # If Docker does not answer, `claim_sources.plan_copies` reports that.
    with suppress(DockerError):
        if services and new_claims(converted, state.filled) and has_docker():
            return of_containers(local_docker.containers(), converted.project, services)
    return {}


def of_containers(containers: Sequence[Container], project: str, services: Collection[str]) -> dict[str, str]:
    """Return the generated host name of each service's first container, whose volumes are the ones copied. Pure."""
    hostnames: dict[str, str] = {}
    for container in sorted(containers, key=lambda each: each.name):
        service = container.service_in(project)
        if service and naming.label(service) in services and DOCKER_HOSTNAME.fullmatch(container.hostname):
            hostnames.setdefault(naming.label(service), container.hostname)
    return hostnames
