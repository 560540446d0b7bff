"""Names built images by their digests, so that a changed image replaces its pods and a rollback finds the old one."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping
from dataclasses import replace

from kybern.admin.compose.applying.objects import ProjectClient, containers_of
from kybern.admin.compose.converting import ConvertedProject
from kybern.admin.compose.ownership import Document
from kybern.api.errors import StatusError
from kybern.images.manifests import PREVIOUS_IMAGE, ListedImage
from kybern.images.push import list_images


def built_images(workloads: Iterable[Document], namespace: str) -> dict[str, str]:
    """By container, the images that an apply has built or builds."""
    containers = (container for workload in workloads for container in containers_of(workload))
    return {each["name"]: each["image"] for each in containers if each["image"].startswith(f"localhost/{namespace}/")}


async def pushed_images(client: ProjectClient) -> list[ListedImage] | None:
    """The cluster's images. None if this user cannot list them. Raises StatusError."""
    try:
        return await list_images(client.api)
    except StatusError as error:
        if error.code not in (403, 404):
            raise
        return None


async def last_digests(client: ProjectClient, new: ConvertedProject, present: Iterable[Document]) -> dict[str, str]:
    """By name, the digests that built images have unless this apply pushes others. Raises StatusError."""
    pins = (image.partition("@") for image in built_images(present, client.namespace).values())
    running = {name: digest for name, _, digest in pins if digest}
    needed = set(built_images((workload.document for workload in new.workloads), client.namespace).values())
    unbuilt = needed - {build.image for build in new.builds}
    pushed = await pushed_images(client) if unbuilt else None
    kept = {name: digest for name, digest in running.items() if name not in unbuilt}
    return kept | {image.name: image.digest for image in pushed or () if image.name in unbuilt}


def pinned(converted: ConvertedProject, digests: Mapping[str, str]) -> ConvertedProject:
    """The project, with a digest after each image that `digests` has. Pure."""
    workloads = copy.deepcopy(converted.workloads)
    for container in (container for workload in workloads for container in containers_of(workload.document)):
        if digest := digests.get(container["image"]):
            container["image"] += f"@{digest}"
    return replace(converted, workloads=workloads)


def keeping_images(workload: Document, present: Document | None, previous: Mapping[str, str]) -> Document:
    """The workload, with annotations that keep the built images of the previous apply in the cluster. Pure.

    A Job, or a workload that is replaced, has no earlier revision that would name them.
    """
    before = present["metadata"].get("annotations", {}) if present is not None else {}
    annotations = dict(workload["metadata"].get("annotations", {}))
    for number, container in enumerate(containers_of(workload)):
        key, earlier = f"{PREVIOUS_IMAGE}{number}", previous.get(container["name"])
        if image := before.get(key) if earlier in (None, container["image"]) else earlier:
            annotations[key] = image
    return {**workload, "metadata": {**workload["metadata"], "annotations": annotations}} if annotations else workload
