"""Keeps Docker Compose from starting a project whose data is not all here. Functions block, and raise DockerError.

Docker can neither rename a volume nor mark it later, so a volume that is half filled looks like any other. Instead,
containers that cannot run take the names that Compose needs. They outlast a killed command and a reboot.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from kybern.admin.compose.convert.storage import claim_names, local_docker
from kybern.admin.compose.convert.storage.local_docker import Container, docker
from kybern.admin.compose.load.project import Project

LABEL = "io.kybern.unfinished-move-out"


def names_of(project: Project) -> list[str]:
    """The name of each service's first container. Compose 1 joins the parts with underscores. Pure."""
    own = claim_names.compose_name(project)
    names = (
        str(service.get("container_name") or sign.join((own, name, "1")))
        for name, service in project.services.items()
        for sign in "-_"
    )
    return list(dict.fromkeys(names))


def block(project: Project, containers: Sequence[Container]) -> None:
    """Take the names that none of these containers has."""
    taken = {container.name.lstrip("/") for container in containers}
    if free := [name for name in names_of(project) if name not in taken]:
        label, image = f"--label={LABEL}={claim_names.compose_name(project)}", local_docker.empty_image()
        for name in free:
            docker("create", f"--name={name}", label, image, "kybern-compose-move-out-is-unfinished")


def release(project: Project, only: Collection[str] = ()) -> None:
    """Free these names, or all, also those of an earlier run."""
    own = claim_names.compose_name(project)
    found = [c for c in local_docker.containers() if (c.labels or {}).get(LABEL) == own]
    if chosen := [c for c in found if not only or c.name.lstrip("/") in only]:
        docker("rm", "--", *(container.name.lstrip("/") for container in chosen))
    for image in {container.image_id for container in chosen}:
        local_docker.remove("image", image)
