"""Mutable state for building a pod from a service.

`conversion.py` creates one `ProjectBuilder`, and a `PodBuilder` for each service. The other converters each take their
keys from the builder's `fields`, and fill in its `container`, `spec` and annotations. `workload.py` finally turns the
builder into a manifest. A key that no converter has taken gets a *note*, which tells the user of the difference.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from cli.compose.convert.https_choices import HttpsChoices
from cli.compose.errors import ComposeError
from cli.compose.inspected import InspectedImage
from cli.compose.load.fields import Fields
from cli.compose.load.interpolation import Gap
from cli.compose.load.project import Project
from cli.compose.mounted import Mounted
from cli.compose.notes import Blocker, Notes, Remark
from kybern.api.records.compose.docker_extras import ContainerExtras, FileAttributes, Hook, Owner
from kybern.api.records.compose.image_facts import ImageFacts
from kybern.api.records.compose.like_docker import ContainerRequest, DevicePermissions, TmpfsOptions
from kybern.api.syntax import names
from kybern.api.wellknown import COMPOSE_VOLUME_SIZE
from kybern.document import Document
from kybern.struct import replace

# The API's object size limit, minus overhead.
MAX_CONTENT_BYTES = 1_000_000
# Stands for the value of a label that comes from a variable.
HIDDEN = "(hidden)"


@dataclass(frozen=True)
class ConvertOptions:
    """Conversion options from the command line, and what the cluster has already."""

    # The node that has the bind-mounted folders (`--host-folders-on`).
    folders_on: str = ""
    volume_size: str = COMPOSE_VOLUME_SIZE
    # Whether images are going to be built and pushed.
    build: bool = False
    # Whether a service with `build:` runs its `image:` instead, if the project has pulled that before.
    prefers_pulled: bool = False
    # The absolute paths on this computer that are not to be mounted (`--skip-mount`).
    skipped: frozenset[str] = frozenset()
    mounted: Mounted = field(default_factory=Mounted)
    # By absolute path on this computer, the choice of `--mount`: `data`, `files` or `NODE:PATH`.
    chosen: Mapping[str, str] = field(default_factory=dict)
    # What nodes have reported about the images, by the DNS label of the service.
    images: Mapping[str, InspectedImage] = field(default_factory=dict)
    https: HttpsChoices = field(default_factory=HttpsChoices)
    # The project's objects in the cluster, by kind and name.
    applied: Mapping[tuple[str, str], Mapping[str, Any]] = field(default_factory=dict)
    # The manifests of the last deploy, by kind and name. Unlike the objects, they outlast `down`.
    last_manifests: Mapping[tuple[str, str], Mapping[str, Any]] = field(default_factory=dict)
    # The services in the cluster that have no pod of an earlier release.
    rolled_out: frozenset[str] = frozenset()
    # The workloads of the project that this one is renamed or copied from.
    parents_workloads: Sequence[Mapping[str, Any]] = ()
    # That project's objects, or else its last manifests, by kind and name.
    parents_objects: Mapping[tuple[str, str], Mapping[str, Any]] = field(default_factory=dict)
    # The services whose exit the command waits for. Without `restart`, they are not restarted even if they fail.
    run_once: frozenset[str] = frozenset()
    # The project's own random text, which only its Secrets hold. Without it, the digest of a pod's variables, which the
    # role `view` reads, would give a weak password away.
    salt: str = ""


@dataclass
class ProjectBuilder:
    """A project that is being converted."""

    project: Project
    namespace: str
    settings: ConvertOptions
    notes: Notes
    # The DNS labels of its services.
    labels: Mapping[str, str]
    # ConfigMaps, Secrets and claims by kind and name: several services may use one.
    objects: dict[tuple[str, str], Document] = field(default_factory=dict)
    # The claims of the file's named volumes, by key.
    claims: Mapping[str, str] = field(default_factory=dict)
    # By claim, the name of the volume that it stands for, as in `Record.volumes`. It covers only mounted volumes.
    volumes: dict[str, str] = field(default_factory=dict)

    def add_object(self, document: Document) -> None:
        """Add an object to the project, unless an equal one is there already.

        Raises ComposeError if a different object has its name, because a service would get the wrong file or secret.
        """
        kind, name = document["kind"], document["metadata"]["name"]
        if self.objects.setdefault((kind, name), document) != document:
            raise ComposeError(f"two different things would both be the {kind} {name}", "rename one of them")


@dataclass
class PodBuilder:
    """A service's pod, filled in as its fields are read."""

    building: ProjectBuilder
    service: str
    fields: Fields
    container: Document = field(default_factory=dict)
    spec: Document = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    annotations: dict[str, str] = field(default_factory=dict)
    # Whether the service writes to a persistent volume, so that old and new pods must not overlap.
    writes_to_volume: bool = False
    # The paths in the container at which the Compose file has a bind mount.
    binds: list[str] = field(default_factory=list)
    # The container's variables, which `variables.py` puts into a Secret.
    variables: dict[str, str] = field(default_factory=dict)
    # By field, the unset variables that its commands use, if the field's own texts do not show them.
    gaps: dict[str, list[Gap]] = field(default_factory=dict)
    # Whether the service writes to a node's folder.
    writes_to_host: bool = False
    # Whether the service has a restriction that cannot be converted, so that it must not run.
    refused: bool = False
    # Whether other services depend on it.
    awaited: bool = False
    # Annotations for the workload object, but not for its pods.
    workload_annotations: dict[str, str] = field(default_factory=dict)
    # The settings that Kubernetes has no field for, and that the node reads from an annotation. The three mappings are
    # by volume name.
    request: ContainerRequest = field(default_factory=ContainerRequest)
    tmpfs: dict[str, TmpfsOptions] = field(default_factory=dict)
    devices: dict[str, DevicePermissions] = field(default_factory=dict)
    files: dict[str, dict[str, FileAttributes]] = field(default_factory=dict)
    has_init: bool = False
    # By `postStart` or `preStop`, the hooks that Kubernetes cannot express.
    hooks: dict[str, tuple[Hook, ...]] = field(default_factory=dict)
    # The container's owner for mounted files that are private to the user of the checkout. None if there are none.
    checkout_owner: Owner | None = None
    extras: ContainerExtras = field(default_factory=ContainerExtras)
    domainname: str = ""
    # The mount paths of the service's own anonymous volumes.
    anonymous: list[str] = field(default_factory=list)
    # The services with `network_mode: service:` for this one, which run as further containers in its pod.
    guests: list[PodBuilder] = field(default_factory=list)
    _contents: list[bytes] = field(default_factory=list)

    @property
    def label(self) -> str:
        """The DNS label of the service."""
        return self.building.labels[self.service]

    @property
    def definition(self) -> Mapping[str, Any]:
        """The service's whole definition. Unlike `fields`, it still has the keys that have been read."""
        return self.building.project.services[self.service]

    @property
    def image(self) -> ImageFacts | None:
        """The facts that a node has last reported about the service's image; None if no node has."""
        inspected = self.building.settings.images.get(self.label)
        return inspected.facts if inspected is not None else None

    def ask(self, **fields: object) -> None:
        """Set fields of `request`, the container settings that the node reads from an annotation."""
        self.request = replace(self.request, **fields)

    def fill(self, path: str) -> None:
        """Ask the node to copy the image's files into the volume at a path, if that volume is empty."""
        self.ask(fill=(*self.request.fill, path))

    def unused_volume_name(self, name: str) -> str:
        """Return `name`, with a number appended if the pod has a volume of that name already."""
        used = {volume["name"] for volume in self.spec.get("volumes", ())}
        return next(n for n in (name, *(f"{name}-{number + 2}" for number in range(len(used)))) if n not in used)

    def note(self, name: str, text: str) -> None:
        """Note that a field is converted differently or not at all."""
        self.building.notes.add(self.service, name, text)

    def remark(self, name: str, text: str) -> None:
        """Note that a field is not converted, where that makes no difference to the service."""
        self.note(name, Remark(text))

    def refuse(self, name: str, text: str) -> None:
        """Leave the service out with a blocking note, because a field has a restriction that cannot be converted."""
        self.refused = True
        self.note(name, Blocker(f"refused, because it would run without this restriction: {text}"))

    def annotations_of(self, key: str, labels: Mapping[str, str | None]) -> dict[str, str]:
        """Return Compose labels as annotations, which can hold any text.

        One with an invalid name gets a note instead. A value from a variable is hidden, unless the name has a prefix,
        as those have that Kubernetes' programs read.
        """
        within = "deploy" if key.startswith("deploy.") else "labels"
        hidden = [n for n, v in labels.items() if "/" not in n and self.building.project.has_variables(within, v)]
        labels = {**labels, **dict.fromkeys(hidden, HIDDEN)}
        invalid = [name for name in labels if names.qualified(name.lower())]
        if invalid:
            self.note(key, f"{', '.join(invalid)}: not a valid annotation name")
        return {name: value or "" for name, value in labels.items() if name not in invalid}

    def depend(self, *contents: object) -> None:
        """Record file or variable contents whose change must replace the pod."""
        self._contents.append(msgspec.json.encode(contents, order="deterministic"))

    def digest(self) -> str:
        """Return a short digest of the contents passed to `depend`, or "" if there are none."""
        salted = b"\0".join((self.building.settings.salt.encode(), *self._contents))
        return hashlib.sha256(salted).hexdigest()[:16] if self._contents else ""

    def mount(self, name: str, volume: Document, path: str, **more: object) -> None:
        """Mount a volume at a path in the container, and add it to the pod unless it is there already."""
        volumes = self.spec.setdefault("volumes", [])
        # Two different sources can be shortened to the same name, so the second gets a hash appended.
        if any(v["name"] == name and v != {"name": name, **volume} for v in volumes):
            name = f"{name[:54]}-{hashlib.sha256(repr(volume).encode()).hexdigest()[:8]}"
        if all(v["name"] != name for v in volumes):
            volumes.append({"name": name, **volume})
        self.container.setdefault("volumeMounts", []).append({"name": name, "mountPath": path, **more})

    def mount_copy(
        self, name: str, volume: Document, path: str, sub_path: str, attributes: dict[str, FileAttributes]
    ) -> None:
        """Mount a copy of files read-only.

        `attributes` has modes and owners, by path within the ConfigMap or Secret.
        """
        # The same contents may be mounted twice, with different owners.
        if attributes != self.files.get(name, {}):
            name = self.unused_volume_name(name[:60].rstrip("-"))
        self.mount(name, volume, path, **({"subPath": sub_path} if sub_path else {}), readOnly=True)
        if attributes:
            self.files[self.container["volumeMounts"][-1]["name"]] = attributes
