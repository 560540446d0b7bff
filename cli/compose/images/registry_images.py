"""Pins the images of registries to their digests, so that a tag means one image until the project pulls it again.

A *pin* is `TAG@DIGEST`. Without one, a pod that moves to another node could pull a newer `latest`, and run it on the
old data. The project's *record*, a ConfigMap, takes the place of Docker's store of images: it says which image each tag
stands for. `draft/draft.py` asks `Pins.wanted` for each service's pin, and writes it into the manifests with `pinned`.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from cli.compose import inspected, naming
from cli.compose.cluster.objects import containers_of, images_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.images import cluster_images
from cli.compose.inspected import InspectedImage
from cli.compose.ownership import Document
from kybern.api.types import Pod
from kybern.images import references


def tags_of(converted: ConvertedProject, policies: Collection[str] = ("IfNotPresent", "Always")) -> dict[str, str]:
    """Return by service the tags that come from a registry under one of these pull policies. Pure."""
    return {
        container["name"]: container["image"]
        for document in (workload.document for workload in converted.workloads)
        for container in containers_of(document)
        if container.get("imagePullPolicy") in policies
        and "@" not in container["image"]
        and container["name"] not in cluster_images.built_images([document], converted.namespace)
        and container["image"] not in cluster_images.annotated_digests([document])
    }


def pin_of(tag: str, known_as: Iterable[str]) -> str:
    """Return `TAG@DIGEST` if one of an image's names is a digest in the tag's repository, and otherwise "". Pure."""
    for name in known_as:
        with suppress(ValueError):
            if (parsed := references.parse(name)).digest and parsed.repository == references.parse(tag).repository:
                return f"{tag}@{parsed.digest}"
    return ""


def running_pins(workloads: Sequence[Document], pods: Iterable[Pod]) -> dict[str, str]:
    """Return by service the pin of the image that its pods run, if its workload names only a tag. Pure."""
    tags = {service: image for service, image in images_of(workloads).items() if "@" not in image}
    pins: dict[str, str] = {}
    for pod in sorted((pod for pod in pods if naming.SERVICE in pod.metadata.labels), key=lambda pod: pod.ready):
        named = {container.name: container.image for container in pod.spec.containers}
        for status in pod.status.container_statuses:
            if (tag := tags.get(status.name)) and tag == named.get(status.name):
                pins |= {status.name: pin} if (pin := pin_of(tag, [status.image_id])) else {}
    return pins


@dataclass
class Pins:
    """The digests that a deploy knows for the tags of registries. A pin has the form `TAG@DIGEST`. Pure."""

    # By tag, the pins in the project's record, and those that this deploy has pulled.
    recorded: dict[str, str]
    # By service, the image that its workload names, and the pin of what its pods run if that is only a tag.
    named: Mapping[str, str]
    running: Mapping[str, str]
    # By tag, the pins that this deploy's inspections have found.
    found: dict[str, str] = field(default_factory=dict)

    def wanted(self, converted: ConvertedProject, unchanged: Collection[str] = ()) -> dict[str, str]:
        """Return by service the pin that it is to run.

        An `unchanged` service that runs without a pin gets none, because that would replace its pods.
        """
        pins: dict[str, str] = {}
        for service, tag in tags_of(converted).items():
            named = self.named.get(service, "")
            if named == tag and service in unchanged:
                continue
            pin = self.recorded.get(tag) or (named if named.startswith(f"{tag}@") else "")
            if not pin:
                pin = (self.running.get(service) if named == tag else "") or self.found.get(tag, "")
            pins |= {service: pin} if pin else {}
        return pins

    def moved(self, converted: ConvertedProject, before: Mapping[str, str]) -> set[str]:
        """Return the services whose tags are recorded with another image than the one that they have in `before`."""
        return {
            service
            for service, tag in tags_of(converted).items()
            if tag in self.recorded and self.recorded[tag] != self.exact(service, before.get(service, ""))
        }

    def exact(self, service: str, image: str) -> str:
        """Return a service's image.

        If that is just the tag that its workload names, return the pin that its pods run.
        """
        return self.running.get(service, image) if image == self.named.get(service) else image

    def carried_over(self, images: Mapping[str, InspectedImage], pins: Mapping[str, str]) -> dict[str, InspectedImage]:
        """Return the inspected images, with the facts about a tag moved to the pin that stands for the same image."""
        result = dict(images)
        for service, pin in pins.items():
            known, tag = images.get(service), pin.partition("@")[0]
            if known is not None and known.reference == tag and pin in (self.running.get(service), self.found.get(tag)):
                result[service] = InspectedImage(pin, known.facts)
        return result

    def to_record(self, unpinned: ConvertedProject, applied: ConvertedProject) -> dict[str, str]:
        """Return by tag the pins to store in the project's record.

        A tag that one service still runs without a pin does not get the pin of another service, which would replace the
        first service's pods at the next deploy.
        """
        tags, images = tags_of(unpinned), images_of(each.document for each in applied.workloads)
        pins = {tag: images[name] for name, tag in tags.items() if images.get(name, "").startswith(f"{tag}@")}
        named = {*tags.values(), *(image.partition("@")[0] for image in images.values())}
        pins = {tag: pin for tag, pin in pins.items() if tag not in images.values()}
        return pins | {tag: pin for tag, pin in self.recorded.items() if tag in named}


def pinned(
    converted: ConvertedProject, pins: Mapping[str, str], known: Mapping[str, InspectedImage]
) -> ConvertedProject:
    """Return the project with the images of these services replaced by their pins. Pure.

    The workloads' annotations with the facts about their images are rewritten from `known`.
    """
    workloads = copy.deepcopy(converted.workloads)
    for document in (workload.document for workload in workloads):
        containers = containers_of(document)
        for container in containers:
            container["image"] = pins.get(container["name"], container["image"])
        if inspected.ANNOTATION in (annotations := document["metadata"].get("annotations", {})):
            annotations |= inspected.annotations_of(known, [container["name"] for container in containers])
    return replace(converted, workloads=workloads)


def pulled_once(
    converted: ConvertedProject, services: Collection[str], running: Iterable[Document]
) -> ConvertedProject:
    """Return the project with the pull policy IfNotPresent for these pinned services. Pure.

    `pull_policy: always` only means that `up` looks the tag up, which it has done. The pods can then restart while the
    registry is down.
    """
    # Stored (0.4.0): it left the policy Always beside a pin. That stays, since changing it alone would replace the
    # pods.
    containers = (container for workload in running for container in containers_of(workload))
    kept = {(each["name"], each["image"]) for each in containers if each.get("imagePullPolicy") == "Always"}
    workloads = copy.deepcopy(converted.workloads)
    for container in (container for workload in workloads for container in containers_of(workload.document)):
        if container["name"] in services and (container["name"], container["image"]) not in kept:
            container["imagePullPolicy"] = "IfNotPresent"
    return replace(converted, workloads=workloads)


def only(converted: ConvertedProject, services: Collection[str], policy: str = "") -> ConvertedProject:
    """Return the project with only these services' containers, for an inspection.

    `policy` sets their pull policy. Pure.
    """
    workloads = copy.deepcopy(converted.workloads)
    for pod in (workload.document["spec"]["template"]["spec"] for workload in workloads):
        pod["initContainers"] = [each for each in pod.get("initContainers", ()) if each["name"] in services]
        pod["containers"] = [each for each in pod["containers"] if each["name"] in services]
        for container in pod["containers"]:
            container["imagePullPolicy"] = policy or container["imagePullPolicy"]
    return replace(converted, workloads=workloads)
