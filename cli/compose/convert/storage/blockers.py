"""Keeps Docker Compose from starting a project during an unfinished `move-out`. Functions block, and raise DockerError.

Docker can neither rename a volume nor label it later, so a half-filled volume looks like a complete one. Instead,
placeholder containers that cannot run take the names that Compose needs. They survive a killed command and a reboot.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from cli.compose.convert.storage import claim_names, local_docker
from cli.compose.convert.storage.local_docker import Container, docker
from cli.compose.load.project import Project

LABEL = "io.kybern.unfinished-move-out"


def names_of(project: Project) -> list[str]:
    """Return the name of each service's first container, also as Compose 1 spells it, with underscores. Pure."""
    own = claim_names.compose_name(project)
    names = (
        str(service.get("container_name") or sign.join((own, name, "1")))
        for name, service in project.services.items()
        for sign in "-_"
    )
    return list(dict.fromkeys(names))


def block(project: Project, containers: Sequence[Container]) -> None:
    """Create a placeholder container for each of the project's container names that none of `containers` has."""
    taken = {container.name.lstrip("/") for container in containers}
    if free := [name for name in names_of(project) if name not in taken]:
        label, image = f"--label={LABEL}={claim_names.compose_name(project)}", local_docker.empty_image()
        for name in free:
            docker("create", f"--name={name}", label, image, "kybern-compose-move-out-is-unfinished")


def release(project: Project, only: Collection[str] = ()) -> None:
    """Remove the project's placeholder containers, even those of an earlier run: all, or `only` these names."""
    own = claim_names.compose_name(project)
    found = [c for c in local_docker.containers() if (c.labels or {}).get(LABEL) == own]
    if chosen := [c for c in found if not only or c.name.lstrip("/") in only]:
        docker("rm", "--", *(container.name.lstrip("/") for container in chosen))
    for image in {container.image_id for container in chosen}:
        local_docker.remove("image", image)
