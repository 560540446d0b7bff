"""Mutable state for building a pod from a service."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field

import msgspec

from kybern.compose.fields import Fields
from kybern.compose.notes import Notes
from kybern.compose.project import Project
from kybern.compose.text import Document

# The API's object size limit, minus overhead.
MOST_CONTENT = 1_000_000


@dataclass(frozen=True)
class Settings:
    """Conversion options from the command line."""

    # The node with the host folders; without one they are skipped.
    folders_on: str = ""
    volume_size: str = "10Gi"


@dataclass
class Building:
    """A project that is being converted."""

    project: Project
    namespace: str
    settings: Settings
    notes: Notes
    # The DNS labels of its services.
    labels: Mapping[str, str]
    # ConfigMaps, Secrets and claims by kind and name: several services may use one.
    objects: dict[tuple[str, str], Document] = field(default_factory=dict)

    def keep(self, document: Document) -> None:
        """Add an object, once."""
        self.objects.setdefault((document["kind"], document["metadata"]["name"]), document)


@dataclass
class Pod:
    """A service's pod, filled in as its fields are read."""

    building: Building
    service: str
    fields: Fields
    container: Document = field(default_factory=dict)
    spec: Document = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    annotations: dict[str, str] = field(default_factory=dict)
    # Whether it writes to a persistent volume, so that old and new pods must not overlap.
    keeps: bool = False
    # Whether other services depend on it.
    awaited: bool = False
    # Metadata for the workload object but not its pods.
    outer: dict[str, str] = field(default_factory=dict)
    _contents: list[bytes] = field(default_factory=list)

    @property
    def label(self) -> str:
        """The DNS label of the service."""
        return self.building.labels[self.service]

    def note(self, name: str, text: str) -> None:
        """Note that a field is converted differently or not at all."""
        self.building.notes.add(self.service, name, text)

    def depend(self, *contents: object) -> None:
        """Record file or variable contents whose change must replace the pod."""
        self._contents.append(msgspec.json.encode(contents, order="deterministic"))

    def digest(self) -> str:
        """A short digest of those contents; empty when there are none."""
        return hashlib.sha256(b"\0".join(self._contents)).hexdigest()[:16] if self._contents else ""

    def mount(self, name: str, volume: Document, path: str, **more: object) -> None:
        """Mount a volume of the pod, which may be mounted already at another place."""
        volumes = self.spec.setdefault("volumes", [])
        if all(v["name"] != name for v in volumes):
            volumes.append({"name": name, **volume})
        self.container.setdefault("volumeMounts", []).append({"name": name, "mountPath": path, **more})
