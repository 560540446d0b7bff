"""Pins the images that the cluster itself stores: those that a deploy builds, and those that the user has pushed.

A built image is named by its digest, so that a changed image replaces its pods and a rollback finds the old one.

A pushed image keeps its tag, so that `kubectl rollout restart` gets the last push. Its digest goes into an annotation
of the pods, so a deploy after a new push also replaces them. A rollback names that digest if the tag has moved.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from cli.compose import inspected
from cli.compose.cluster.objects import ProjectClient, containers_of, images_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.ownership import Document
from kybern.api.errors import StatusError
from kybern.images import references
from kybern.images.manifests import PREVIOUS_IMAGE, ListedImage
from kybern.images.push import list_images

# The annotation with a pushed image's digest. Its key ends with the container's index in the pod.
_PUSHED_DIGEST = "compose.kybern.io/pushed-digest."


def built_images(workloads: Iterable[Document], namespace: str) -> dict[str, str]:
    """Return by container the images of these workloads that Compose builds."""
    containers = (container for workload in workloads for container in containers_of(workload))
    return {each["name"]: each["image"] for each in containers if each["image"].startswith(f"localhost/{namespace}/")}


async def pushed_images(client: ProjectClient) -> list[ListedImage] | None:
    """List the images that the cluster stores, or return None if this user cannot. Raises StatusError."""
    try:
        return await list_images(client.api)
    except StatusError as error:
        if error.code not in (403, 404):
            raise
        return None


def unbuilt_images(new: ConvertedProject) -> set[str]:
    """Return the images that the project runs and does not build. Pure."""
    needed = {container["image"] for workload in new.workloads for container in containers_of(workload.document)}
    return needed - {build.image for build in new.builds}


def last_digests(new: ConvertedProject, present: Sequence[Document], pushed: Iterable[ListedImage]) -> dict[str, str]:
    """Return by image name the digest that the project will run, unless this deploy builds a new one. Pure."""
    pins = (image.partition("@") for image in built_images(present, new.namespace).values())
    running = {name: digest for name, _, digest in pins if digest}
    unbuilt = unbuilt_images(new)
    kept = {name: digest for name, digest in running.items() if name not in unbuilt}
    # The running pods' digests are the fallback, so that a user who may not list images does not restart them.
    return kept | annotated_digests(present) | _digests_of(unbuilt, pushed)


async def moved_tags(client: ProjectClient, workloads: Iterable[Document]) -> list[str]:
    """Return the images that the user has pushed again since these workloads were applied. Raises StatusError."""
    before = annotated_digests(workloads)
    now = _digests_of(before, await pushed_images(client) or ()) if before else {}
    return [name for name, digest in now.items() if digest != before[name]]


def by_digest(converted: ConvertedProject, services: Collection[str], tags: Collection[str]) -> ConvertedProject:
    """Return the project in which these services name the digests that the `tags` had when they were applied. Pure."""
    workloads = copy.deepcopy(converted.workloads)
    for document in (workload.document for workload in workloads):
        annotations = document["spec"]["template"]["metadata"].get("annotations", {})
        images = inspected.recorded([document])
        for number, container in enumerate(containers_of(document)):
            key = f"{_PUSHED_DIGEST}{number}"
            if container["name"] in services and container["image"] in tags and key in annotations:
                container["image"] += f"@{annotations.pop(key)}"
                if known := images.get(container["name"]):
                    images[container["name"]] = inspected.InspectedImage(container["image"], known.facts)
                    document["metadata"]["annotations"] |= inspected.annotations_of(images, images)
    return replace(converted, workloads=workloads)


async def lost_images(client: ProjectClient, workloads: Sequence[Document], tags: Collection[str]) -> list[str]:
    """Return the built images of these workloads, and their digests of `tags`, that are gone. Raises StatusError."""
    built = {image for image in built_images(workloads, client.namespace).values() if "@" in image}
    built |= {image for image in images_of(workloads).values() if "@" in image and image.partition("@")[0] in tags}
    if not built or (pushed := await pushed_images(client)) is None:
        return []
    return sorted(image for image in built if not any(image.endswith(each.digest) for each in pushed))


def _digests_of(images: Iterable[str], pushed: Iterable[ListedImage]) -> dict[str, str]:
    """Return the digests of those images that name a pushed tag, however they spell it."""
    listed = {image.name: image.digest for image in pushed}
    digests = {}
    for image in images:
        with suppress(ValueError, KeyError):
            digests[image] = listed[references.parse_tagged(image).familiar]
    return digests


def annotated_digests(workloads: Iterable[Document]) -> dict[str, str]:
    """Return by image name the digests of the pushed images that these workloads were applied with."""
    return {
        container["image"]: digest
        for workload in workloads
        for number, container in enumerate(containers_of(workload))
        if (digest := workload["spec"]["template"]["metadata"].get("annotations", {}).get(f"{_PUSHED_DIGEST}{number}"))
    }


def pinned(converted: ConvertedProject, digests: Mapping[str, str]) -> ConvertedProject:
    """Return the project with these digests: in the names of built images, and in annotations for pushed ones. Pure."""
    workloads = copy.deepcopy(converted.workloads)
    for document in (workload.document for workload in workloads):
        built = built_images([document], converted.namespace)
        for number, container in enumerate(containers_of(document)):
            digest = digests.get(container["image"])
            if digest and container["name"] in built:
                container["image"] += f"@{digest}"
            elif digest:
                document["spec"]["template"]["metadata"]["annotations"][f"{_PUSHED_DIGEST}{number}"] = digest
    return replace(converted, workloads=workloads)


def keeping_images(workload: Document, present: Document | None, previous: Mapping[str, str]) -> Document:
    """Return the workload with annotations that keep the cluster from deleting the previous built images. Pure.

    A rollback needs those images. A Job, or a workload that is replaced, has no earlier revision that would name them.
    """
    before = present["metadata"].get("annotations", {}) if present is not None else {}
    annotations = dict(workload["metadata"].get("annotations", {}))
    for number, container in enumerate(containers_of(workload)):
        key, earlier = f"{PREVIOUS_IMAGE}{number}", previous.get(container["name"])
        has_new_image = earlier not in (None, container["image"])
        if image := earlier if has_new_image else before.get(key):
            annotations[key] = image
    return {**workload, "metadata": {**workload["metadata"], "annotations": annotations}} if annotations else workload
