"""The results of nodes' inspections of a project's images, which each workload stores in an annotation. Pure.

In an *inspection*, a node pulls an image and reports what it declares, such as its `VOLUME`s and ports
(`images/inspection.py`). The next deploy reads the annotation, and so need not inspect the same image again.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from kybern.api.records.compose.image_facts import ImageFacts
from kybern.struct import Frozen, replace

ANNOTATION = "compose.kybern.io/inspected-images"


class InspectedImage(Frozen):
    """The facts about an image. `reference` ends with the digest if the image was built or is pinned."""

    reference: str
    facts: ImageFacts

    def without_digest(self) -> InspectedImage:
        """Return the form that a workload stores. It omits the digest, as the tag may have moved when it is read."""
        return InspectedImage(self.reference, replace(self.facts, digest=""))


def recorded(objects: Iterable[Mapping[str, Any]]) -> dict[str, InspectedImage]:
    """Return the inspections that are stored in a project's objects, by the DNS label of the service."""
    images: dict[str, InspectedImage] = {}
    for document in objects:
        text = (document["metadata"].get("annotations") or {}).get(ANNOTATION, "{}")
        # Skip a damaged annotation. The image is then inspected again.
        with suppress(msgspec.DecodeError, RecursionError):
            images |= msgspec.json.decode(text, type=dict[str, InspectedImage])
    return images


def is_inspected(workload: Mapping[str, Any], container: Mapping[str, Any]) -> bool:
    """Return whether a workload stores an inspection of a container's present image, rather than an earlier one."""
    record = recorded([workload]).get(container["name"])
    return record is not None and record.reference == container["image"]


def annotations_of(images: Mapping[str, InspectedImage], services: Iterable[str]) -> dict[str, str]:
    """Return the annotation for a workload that runs these services, or none if no image of theirs was inspected."""
    records = {label: images[label] for label in services if label in images}
    return {ANNOTATION: msgspec.json.encode(records, order="deterministic").decode()} if records else {}
