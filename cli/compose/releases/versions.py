"""Tells releases apart by what their services run: the images, and the code that is mounted into them. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from cli.compose.cluster.objects import containers_of, images_of, references
from cli.compose.cluster.revisions import Revision
from cli.compose.convert.storage.copies import without_attributes
from cli.compose.images import cluster_images
from cli.compose.mounted import COPY_PREFIX
from cli.compose.ownership import Document

_CODE_SUFFIXES = (
    ".php",
    ".py",
    ".rb",
    ".js",
    ".mjs",
    ".cjs",
    ".ts",
    ".pl",
    ".lua",
    ".sh",
    ".sql",
    ".jar",
    ".war",
    ".dll",
)


def versions_of(workloads: Iterable[Document]) -> dict[str, str]:
    """Return each service's image. An image that the user has pushed to the cluster gets its digest appended."""
    workloads = list(workloads)
    pushed = cluster_images.annotated_digests(workloads)
    images = images_of(workloads)
    return {service: f"{image}@{pushed[image]}" if image in pushed else image for service, image in images.items()}


def code_of(workloads: Iterable[Document]) -> dict[str, frozenset[str]]:
    """Return the names of each service's copies of mounted code. A copy's name changes with its contents."""
    code = {}
    for workload in workloads:
        volumes = {volume["name"]: volume for volume in workload["spec"]["template"]["spec"].get("volumes", ())}
        for container in containers_of(workload):
            mounted = (volumes.get(mount["name"], {}) for mount in container.get("volumeMounts", ()))
            names = (name for volume in mounted if _may_hold_code(volume) for _, name in references(volume))
            code[container["name"]] = frozenset(without_attributes(n) for n in names if n.startswith(COPY_PREFIX))
    return code


def _may_hold_code(volume: Document) -> bool:
    """Return whether a volume has a script or an executable file.

    A copy that is too large for a ConfigMap is in a claim, which does not list its files. It counts as code, because
    mere configuration is rarely that large.
    """
    items = (volume.get("configMap") or volume.get("secret") or {}).get("items", ())
    is_program = (item["path"].endswith(_CODE_SUFFIXES) or item.get("mode", 0) & 0o111 for item in items)
    return "persistentVolumeClaim" in volume or any(is_program)


def releases_of(workloads: Iterable[Document]) -> dict[str, tuple[str, frozenset[str]]]:
    """Return each service's image and mounted code. Either can migrate data, so a change to either is an update."""
    workloads = list(workloads)
    code = code_of(workloads)
    return {service: (version, code[service]) for service, version in versions_of(workloads).items()}


def other_images(workloads: Iterable[Document], revision: Revision) -> set[str]:
    """Return the services of these workloads whose image or mounted code differs from what a revision had."""
    earlier = releases_of(revision.documents)
    return {service for service, release in releases_of(workloads).items() if earlier.get(service) != release}


def short(version: str) -> str:
    """Return an image with only the beginning of its digest."""
    name, _, digest = version.partition("@sha256:")
    return f"{name}@{digest[:12]}" if digest else name
