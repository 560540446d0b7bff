"""Names what `move-out` does not bring to Docker: images, per-node volumes, and the later writes of other pods."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator

from cli.compose import naming
from cli.compose.cluster.objects import ProjectClient, images_of
from cli.compose.cluster.state import State
from cli.compose.convert.storage import local_docker
from cli.compose.images import cluster_images
from cli.compose.load.project import Project
from kybern.api.errors import StatusError
from kybern.backups.restore import per_node_volumes
from kybern.claims import fact_reader
from kybern.claims.folders import folders_in
from kybern.formatting import several
from kybern.images import pull, references


async def images(client: ProjectClient, project: Project, state: State) -> list[str]:
    """Return a warning for each service whose image in Docker may not be the one that wrote its data.

    Raises StatusError.
    """
    running, pushed = images_of(state.workloads), cluster_images.annotated_digests(state.workloads)
    statuses = [s for pod in await client.labelled("Pod") for s in pod.get("status", {}).get("containerStatuses", ())]
    lines = []
    for service, definition in project.services.items():
        label, name = naming.label(service), definition.get("image")
        if label not in running or not name or definition.get("build"):
            continue
        # Collect the ids by which the cluster knows the image: those that its pods report, and for an image that was
        # pushed to the cluster, those that Docker would give it.
        used = {each["imageID"] for each in statuses if each["name"] == label and each.get("imageID")}
        if is_pushed := running[label] in pushed:
            used |= await _image_ids(client, running[label])
        try:
            local = local_docker.image_names(name)
        except local_docker.DockerError as error:
            lines.append(f"Docker does not say whether its {name} is the one that {service} ran: {error}")
            continue
        # Warn if Docker has another image under that name. If it has none, it can pull the image from its registry,
        # unless the image was pushed to the cluster.
        if (local or is_pushed) and _digests(local).isdisjoint(_digests(used)):
            export = f"`kybern namespace export {client.namespace} FOLDER` saves that"
            advice = export if is_pushed else f"pull {min(used, default=running[label])} first"
            lines.append(
                f"Docker's image {name} is not known to be the one that {service} ran in the cluster; {advice}"
            )
    return lines


def _digests(names: Collection[str]) -> set[str]:
    """Return the hexadecimal part of each image id or `NAME@sha256:...`, so that the two forms can be compared."""
    return {name.rpartition(":")[2] for name in names}


async def _image_ids(client: ProjectClient, name: str) -> set[str]:
    """Return the ids that Docker's two image stores would give a pushed image."""
    # Only administrators may read a pushed image's manifests.
    with contextlib.suppress(StatusError):
        if image := await pull.find(client.api, references.parse(name)):
            return {digest for each in image.variants for digest in (each.digest, each.parsed().config.digest)}
    return set()


def folders(state: State) -> Iterator[str]:
    """Yield a warning for each per-node volume, whose files stay on the nodes. Pure."""
    for place in sorted({folder.place for folder in folders_in(state.workloads)}):
        if place.startswith(f"{per_node_volumes.FOLDER}/"):
            yield f"each node keeps its files in {place}, and Docker's volume gets none of them"


async def writes(client: ProjectClient, claims: Collection[str]) -> list[str]:
    """Return a warning for each claim to which pods may still write after the project's stop. Raises StatusError."""
    users = (await fact_reader.gather_live(client.api, client.namespace)).users
    return [
        f"{several(names)} may still write to {claim}, and Docker does not get those writes"
        for claim in claims
        if (names := sorted({str(user) for user in users.get(claim, ()) if user.is_writing}))
    ]
