"""Creates a claim with files of this computer, as `kybern volume import` does.

The operation `Fill` calls `fill` for each new claim whose data is in a local folder or Docker volume. It chooses a node
on which the claim's services may run, and streams the files there as a tar archive. Files from a Mac get another owner
on the way, which is called a *handover*.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Sequence
from pathlib import Path

import msgspec

from cli.compose.cluster.objects import (
    CLAIM,
    ProjectClient,
    name_of,
)
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage import claims, local_docker
from cli.compose.convert.storage.colocation import claims_of
from cli.compose.convert.storage.local_docker import DockerError
from cli.compose.convert.storage.local_files import Tree
from cli.compose.convert.storage.mac_owners import HandedOverArchive, Handover
from cli.compose.convert.storage.model import DockerVolume
from cli.compose.execute import handover
from cli.compose.images.docker_builds import has_docker
from cli.compose.observe.claim_sources import Copy, find_writers
from cli.compose.ownership import field_manager
from cli.data.volumes import archives
from cli.data.volumes.volume_requests import VolumeRequests
from cli.shared.reporting import only_notices
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.pods import node_affinity
from kybern.api.helpers.volume_binding import same_node_as
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.api.types import Node, Pod
from kybern.api.wellknown import LABEL_HOSTNAME
from kybern.document import Document
from kybern.errors import UserError

_CONTINUE = "no service was changed; the next apply continues with the volumes that are still missing"


async def fill(
    client: ProjectClient,
    converted: ConvertedProject,
    copy: Copy,
    progress: Callable[[int], object],
    warn: Callable[[str], object],
) -> Sequence[str]:
    """Create a claim with files from this computer, and return the warnings.

    `progress` gets the number of bytes sent. `warn` is told beforehand which entries the copy pushes out of the trash,
    and whether an interrupted copy continues.

    Raises:
        UserError, StatusError: when the copy fails.
    """
    own = next((document for document in converted.shared if name_of(document) == (CLAIM, copy.claim)), None)
    # The claim of an external volume does not become the project's.
    document = claims.with_room_for(own or new_claim(copy.claim, ConvertOptions.volume_size), copy.size)
    manager = field_manager(client.project) if own else ""
    requests = VolumeRequests(client.api, client.namespace, only_notices(warn), manager=manager)
    request = {"action": "import", "node": await node_for(client, converted, document)}
    warnings: list[str] = []
    path = _with_own_owners(copy)
    change = await handover.for_claim(client, converted, copy.claim, path, warn) if path else None
    archive = archives.Rereadable(lambda: _handed_over(_archive(copy, warnings.append), change))
    try:
        results = await requests.run_together(
            {copy.claim: request}, {copy.claim: document}, archive, progress, size=copy.size or None
        )
    finally:
        archive.close()
    if (result := results[copy.claim]).phase == "Failed":
        raise UserError(f"copying {copy.source} into the volume {copy.claim} has failed: {result.message}", _CONTINUE)
    return [*warnings, *result.warnings]


def _with_own_owners(copy: Copy) -> Path | None:
    """Return the source's path if the copy would keep the owners that its files have on this computer.

    Return None if Docker reads the source, because it then reports the owners that its containers have seen.
    """
    if isinstance(copy.origin, Tree):
        return copy.origin.path if copy.origin.attributes else None
    return copy.origin if isinstance(copy.origin, Path) and not copy.by_engine else None


def _handed_over(pieces: Generator[bytes, None, None], change: Handover | None) -> Generator[bytes, None, None]:
    """Yield the pieces of a tar archive, with the owners and modes that `change` gives its files."""
    with contextlib.closing(pieces):
        yield from archives.in_pieces(map(HandedOverArchive(change).feed, pieces)) if change else pieces


def _archive(copy: Copy, warn: Callable[[str], None]) -> Generator[bytes, None, None]:
    if isinstance(copy.origin, Tree):
        yield from archives.in_pieces(copy.origin.archive())
        return
    if isinstance(copy.origin, DockerVolume) or copy.by_engine:
        yield from local_docker.archive(copy.origin)
    else:
        yield from archives.packed(copy.origin, warn)
    # A local container may have started writing since the plan was made, which would make the copy inconsistent.
    # Raising here leaves the archive unfinished, and the node then keeps nothing of it.
    try:
        problems = list(find_writers([copy])) if has_docker() else []
    except DockerError as error:
        problems = [] if error.is_stopped else [str(error)]
    if problems:
        raise UserError(problems[0], _CONTINUE)


async def node_for(client: ProjectClient, converted: ConvertedProject, claim: Document) -> str:
    """Return a node on which the claim's services may run, or "" if the cluster may choose any.

    The claim is filled before those services have pods, so the cluster does not know their constraints yet.
    """
    name, neighbours = claim["metadata"]["name"], same_node_as(claim["metadata"].get("annotations", {}))
    users = (each.document for each in converted.workloads if claims_of(each.document) & {name, *neighbours})
    pods = [msgspec.convert(workload["spec"]["template"], Pod) for workload in users]
    devices = {key for pod in pods for each in pod.spec.containers for key in each.resources.limits if "/" in key}
    if not devices and not any(pod.spec.node_selector or "nodeAffinity" in (pod.spec.affinity or {}) for pod in pods):
        return ""
    if any(
        each["metadata"]["name"] in neighbours and each["spec"].get("volumeName") for each in await client.all(CLAIM)
    ):
        return ""
    try:
        nodes = [msgspec.convert(document, Node) for document in await client.all("Node")]
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return pods[0].spec.node_selector.get(LABEL_HOSTNAME, "")
    for node in nodes:
        usable = node.ready and not node.spec.unschedulable and devices <= node.status.allocatable.keys()
        tolerated = all(node_affinity.tolerates(pod, node, "NoSchedule", "NoExecute") for pod in pods)
        if usable and tolerated and all(node_affinity.matches_node_affinity(pod, node) for pod in pods):
            return node.name
    raise UserError(f"no node meets the constraints of the services that use the volume {name}", _CONTINUE)
