"""Fits a project's images to the processors of its nodes. Pure.

The rule: a service gets a new image only if a node on which the service may run can run that image. `notes` enforces
it for every image, wherever that comes from. Without it, the old pod of a database stops, the new one ends in
`exec format error`, and an apply that does not wait reports success.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import msgspec

from cli.compose.cluster.objects import containers_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.build import Build
from cli.compose.convert.storage.colocation import claims_of
from cli.compose.images import cluster_images
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from kybern.api.helpers.pods import node_affinity
from kybern.api.records.compose.image_facts import ImagePlatform
from kybern.api.types import Node, Pod
from kybern.api.wellknown import LABEL_ARCH
from kybern.images.platforms import architecture_of, unable_to_run


@dataclass
class Processors:
    """The processor architectures of a cluster's nodes, as far as this user can learn them."""

    # Empty for a user who may not list nodes.
    nodes: Sequence[Node] = ()
    # Only for such a user: the architecture of a master, which is a guess at the nodes'.
    assumed: str | None = None
    # By service, the nodes that run its pods. It is read only if the nodes differ.
    homes: Mapping[str, Collection[str]] = field(default_factory=dict)
    # By service, the platforms that were reported by the node that has inspected its image.
    reports: dict[str, ImagePlatform] = field(default_factory=dict)

    @property
    def has_guessed_wrong(self) -> bool:
        """Whether `assumed` was wrong: a node of another architecture has got an image that it cannot run."""
        others = (each for each in self.reports.values() if self.assumed and each.node != self.assumed)
        return any(unable_to_run([each.platform], [each.node]) for each in others)

    def known_for(self, workload: Document) -> list[str]:
        """Return the architectures of the nodes on which a workload may run, the most frequent one first."""
        pod = msgspec.convert(workload["spec"]["template"], Pod)
        services = [container["name"] for container in containers_of(workload)]
        if not self.nodes:
            reported = (self.reports[service].node for service in services if service in self.reports)
            architecture = pod.spec.node_selector.get(LABEL_ARCH) or next(reported, "")
            return [architecture] if architecture else []
        fitting = [node for node in self.nodes if node_affinity.matches_node_affinity(pod, node)]
        fitting = [node for node in fitting if node_affinity.tolerates(pod, node, "NoSchedule")] or fitting
        if claims_of(workload) or workload["spec"].get("volumeClaimTemplates"):
            # A volume holds its service on the node that has the data.
            homes = {name for service in services for name in self.homes.get(service, ())}
            fitting = [node for node in fitting if node.name in homes] or fitting
        return architectures_of(fitting)

    def likely_for(self, workloads: Sequence[Document]) -> list[str]:
        """Return the architectures that suit all these workloads, or else those of the first workload.

        If none is known for any of them, return those of all nodes, or else `assumed`.
        """
        each = [known for workload in workloads if (known := self.known_for(workload))]
        if not each:
            return architectures_of(self.nodes) or ([self.assumed] if self.assumed else [])
        return [one for one in each[0] if all(one in others for others in each)] or each[0]


def architectures_of(nodes: Sequence[Node]) -> list[str]:
    """Return the architectures of these nodes, the most frequent one first."""
    labels = [label for node in nodes if (label := node.metadata.labels.get(LABEL_ARCH))]
    return sorted(set(labels), key=lambda label: (-labels.count(label), label))


def builds_for(converted: ConvertedProject, processors: Processors) -> list[Build]:
    """Return the project's builds, each with the architectures of the nodes that may run its image."""
    documents = [workload.document for workload in converted.workloads]
    builds = []
    for build in converted.builds:
        users = [d for d in documents if any(c["image"].partition("@")[0] == build.image for c in containers_of(d))]
        builds.append(replace(build, architectures=tuple(processors.likely_for(users))))
    return builds


def changed_services(workloads: Sequence[Document], present: Sequence[Document]) -> set[str]:
    """Return the services that get another image, or that `platform:` sends to other nodes."""
    before = _images_and_architectures(present)
    return {service for service, now in _images_and_architectures(workloads).items() if now != before.get(service)}


class _ImageChoice(NamedTuple):
    """The image that a service names, its digest if the user has pushed it, and the architecture of `platform:`."""

    image: str
    pushed_digest: str
    architecture: str


def _images_and_architectures(workloads: Sequence[Document]) -> dict[str, _ImageChoice]:
    return {
        container["name"]: _ImageChoice(
            container["image"],
            cluster_images.annotated_digests([workload]).get(container["image"], ""),
            workload["spec"]["template"]["spec"].get("nodeSelector", {}).get(LABEL_ARCH, ""),
        )
        for workload in workloads
        for container in containers_of(workload)
    }


def without_nodes(
    workloads: Sequence[Document], present: Sequence[Document], nodes: Sequence[Node], *, force: bool
) -> Iterator[Note]:
    """Yield a note for each changed service whose `platform:` no node has, and whose pod would never start.

    The note blocks the deploy, unless `force` is set.
    """
    available, changed = architectures_of(nodes), changed_services(workloads, present)
    for service, choice in _images_and_architectures(workloads).items():
        wanted = choice.architecture
        if service in changed and wanted and available and wanted not in available:
            text = f"it asks for {wanted}, and the nodes are {', '.join(available)}"
            if force:
                yield Note(service, "platform", text, Weight.DATA)
            else:
                way_out = "Remove `platform:`, or add such a node; --force-conflicts skips this check"
                yield Note(service, "platform", f"{text}. {way_out}", Weight.BLOCKS)


def notes(
    workloads: Sequence[Document],
    present: Sequence[Document],
    processors: Processors,
    pushed: Mapping[str, Sequence[str]],
    *,
    force: bool,
) -> Iterator[Note]:
    """Yield a blocker for each new image that none of its service's nodes can run, and a warning if only some can.

    `pushed` has the platforms of the cluster's images by their digests. A registry's image is known only by the
    report of the node that has pulled it.
    """
    changed = changed_services(workloads, present)
    for workload in workloads:
        for container in (each for each in containers_of(workload) if each["name"] in changed):
            service, (image, _, digest) = container["name"], container["image"].partition("@")
            report = processors.reports.get(service, ImagePlatform())
            # A registry may have a variant for each node, so a variant that suits its node says nothing about others.
            pulled = [report.platform] if unable_to_run([report.platform], [report.node]) else []
            platforms = pushed.get(digest or cluster_images.annotated_digests([workload]).get(image, ""), pulled)
            architectures = processors.known_for(workload)
            unable = unable_to_run(platforms, architectures)
            if not set(report.emulated).isdisjoint(map(architecture_of, platforms)):
                unable = [each for each in unable if each != report.node]
            if not unable:
                continue
            problem = f"{image} is for {', '.join(platforms)}"
            if able := [each for each in architectures if each not in unable]:
                text = f"{problem}, and its pods may land on {unable[0]} nodes; set `platform: linux/{able[0]}`"
                yield Note(service, "image", text, Weight.DATA)
            elif force:
                yield Note(service, "image", f"{problem}, and its nodes are {', '.join(unable)}", Weight.DATA)
            else:
                text = f"{problem}, and its nodes are {', '.join(unable)}. {_advice(image, unable[0])}"
                yield Note(service, "image", f"{text}; --force-conflicts skips this check", Weight.BLOCKS)


def _advice(image: str, architecture: str) -> str:
    platform = f"linux/{architecture}"
    if image.startswith("localhost/") and image.endswith(":moved"):
        return (
            f"It is Docker's image of the service, which no registry has. Run `docker build --platform {platform}` "
            "and `kybern image push`"
        )
    if image.startswith("localhost/"):
        return f"Build it with `platform: {platform}`"
    return f"Name an image for {platform}, or run `docker build --platform {platform}` and `kybern image push`"
