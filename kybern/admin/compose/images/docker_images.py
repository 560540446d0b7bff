"""Finds the images that have written the data that an apply copies, so that a move is no update. Functions block."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from kybern.admin.compose import naming
from kybern.admin.compose.cluster.objects import containers_of, name_of
from kybern.admin.compose.converting import ConvertedProject
from kybern.admin.compose.images import registry_images
from kybern.admin.compose.mounted import locations_of
from kybern.admin.compose.storage import local_docker
from kybern.admin.compose.storage.local_docker import DockerError
from kybern.images import references


@dataclass(frozen=True)
class LocalImage:
    """What a tag has meant to this computer's Docker. It has a `pin` if a registry knows it, or else only an `id`."""

    service: str
    tag: str
    pin: str = ""
    id: str = ""


def of_copied_data(converted: ConvertedProject, tags: Mapping[str, str], claims: Collection[str]) -> list[LocalImage]:
    """The images of those services in `tags` that get one of these claims: their containers', or else the tags'."""
    users = set()
    for document in (workload.document for workload in converted.workloads):
        users |= {
            name for name, mounts in locations_of(document).items() if {m.claim for m in mounts.values()} & {*claims}
        }
        for container in containers_of(document):
            names = (f"{mount['name']}-{name_of(document)[1]}-0" for mount in container.get("volumeMounts", ()))
            users |= {container["name"]} if any(claim in claims for claim in names) else set()
    found: dict[str, LocalImage] = {}
    # The plan of the copies has said whether Docker answers.
    with suppress(DockerError):
        containers = local_docker.containers() if users & tags.keys() else []
        for service in sorted(users & tags.keys()):
            tag, own = (
                tags[service],
                (c for c in containers if naming.label(c.service_in(converted.project)) == service),
            )
            used = next((container.image_id for container in own if _is_same_name(container.image, tag)), "")
            with suppress(DockerError):
                pin = registry_images.pin_of(tag, local_docker.repository_digests(used or tag))
                if pin or used:
                    found.setdefault(tag, LocalImage(service, tag, pin, used))
    return list(found.values())


def _is_same_name(one: str, other: str) -> bool:
    try:
        return references.parse(one) == references.parse(other)
    except ValueError:
        return False
