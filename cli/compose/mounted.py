"""The record of what a project's mounts have become in the cluster, so that later deploys treat them alike. Pure.

A bind mount can become a claim, a read-only copy or a node's folder. The first deploy decides that from the files on
its own computer, and a colleague's checkout may lack those files. So the decisions are stored in the project's
`Record`, together with its volumes' claims and its images' digests. `cluster/state.py` reads the record from a
ConfigMap, and passes it to the conversion as a part of `Mounted`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Literal

import msgspec

from kybern.api.wellknown import COMPOSE_COPY_PREFIX, LABEL_HOSTNAME

# The names of the objects that hold a copy of configuration or code begin with this.
COPY_PREFIX = COMPOSE_COPY_PREFIX
# The names of the claims for bind-mounted folders begin with this, unless --rename has given a folder another claim.
FOLDER_PREFIX = "folder-"
# With this value of --mount, a folder becomes a claim into which each deploy copies the checkout's changes.
FOLLOW = "follow"
# Stands for a node's name, and means whichever node the pod runs on.
EVERY_NODE = "*"
# Matches Docker's default host name, which is the beginning of the container's id.
DOCKER_HOSTNAME = re.compile(r"[0-9a-f]{12}")
# The version of the conversion rules. Raise it in each release that converts the same file to different pods.
# `support.rules_needed` must detect each difference that an older release would get wrong.
RULES = 4


class Kind(StrEnum):
    """The kind of storage that a bind-mounted file or folder becomes."""

    # A claim, which services may write to.
    DATA = "data"
    # A read-only copy, which each deploy updates.
    FILES = "files"
    # A path on a node, mounted as a hostPath volume.
    NODE = "node"
    SKIPPED = "skipped"


class Location(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The place in the cluster where a mount's files are stored."""

    kind: Kind
    claim: str = ""
    node: str = ""
    # The path within the claim, or on the node.
    path: str = ""
    # The `type` of a hostPath volume.
    path_type: str = ""

    def __str__(self) -> str:
        return {
            Kind.DATA: f"the volume {self.claim}/{self.path}".rstrip("/"),
            Kind.FILES: "a read-only copy",
            Kind.NODE: f"{self.node}:{self.path}",
            Kind.SKIPPED: "nothing",
        }[self.kind]

    def is_left_for(self, other: Location) -> bool:
        """Return whether a service would lose access to the data here if it mounted `other` instead."""
        same = (self.claim, self.node, self.path) == (other.claim, other.node, other.path)
        return self.kind in (Kind.DATA, Kind.NODE) and not same


class Entry(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The stored decision for one bind-mounted file or folder."""

    # The result of `spellings`.
    paths: tuple[str, ...]
    location: Location
    # Whether the user has made the decision with an option.
    chosen: bool = False
    # Whether a service mounted the path without `:ro`.
    writable: bool = False
    is_file: bool = False
    # Whether the mount is a read-only copy of a folder that is not empty.
    has_files: bool = False


class Parent(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The project from which this one was renamed or copied, and whose data it has taken."""

    project: str
    namespace: str
    is_copy: bool = False
    # The progress of the rename or copy. No service starts while the claims are `filling`. The phase is then `filled`
    # until all objects are applied, and empty afterwards.
    phase: Literal["filling", "filled", ""] = ""
    # The claims that were filled from the parent.
    claims: tuple[str, ...] = ()
    # The host names that the parent had at that time, which a copy must not serve.
    hosts: tuple[str, ...] = ()
    # The CronJobs that the parent had at that time, which a copy does not get.
    tasks: tuple[str, ...] = ()
    # Whether the claims must be filled again, because the parent may have written since an earlier attempt.
    must_refill: bool = False

    def __str__(self) -> str:
        return self.project if self.namespace == self.project else f"{self.namespace}/{self.project}"

    @property
    def option(self) -> str:
        """The option of `up` that names this parent, such as `--copy-from=shop`."""
        return f"--{'copy' if self.is_copy else 'rename'}-from={self}"


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    """The decisions that a project's deploys have made about mounts, claims and images. A ConfigMap stores them."""

    entries: tuple[Entry, ...] = ()
    # The claims for which there was data to copy. A deploy from a computer without that data must not create them
    # empty.
    filled: tuple[str, ...] = ()
    # By claim, the volume that it stands for: Docker's name, or the usual name of an anonymous volume's claim.
    volumes: dict[str, str] = {}
    # The claims of volumes that the file declares external.
    external: tuple[str, ...] = ()
    # The claims that were filled successfully, each with the Docker volume that it was copied from. The value is empty
    # for a folder, and if the source was not recorded.
    copied: dict[str, str] = {}
    # The claims that `kybern compose down --volumes` has deleted, and that no deploy has created since.
    deleted: tuple[str, ...] = ()
    # The claims in `volumes` whose names the file alone would not give, as after --rename.
    renamed: tuple[str, ...] = ()
    # The claims that the services mounted when `kybern compose down` removed them. The next deploy clears this.
    last_used: tuple[str, ...] = ()
    # The oldest version of `RULES` that a client must know in order to deploy the project.
    rules: int = 0
    # The pins: for each registry image as the file names it, the digest reference that is used until the next pull.
    images: dict[str, str] = {}
    # By service, the image that it was last deployed with. This is kept when the workload is deleted.
    last_images: dict[str, str] = {}
    # By service, the host name that its container had in Docker when its data moved in.
    hostnames: dict[str, str] = {}
    # By removed service and mount path, the claims that it wrote to. The service's next deploy clears its entry.
    last_mounts: dict[str, dict[str, str]] = {}
    # For each service that only `run` has started, the image that it last ran.
    run_images: dict[str, str] = {}
    parent: Parent | None = None
    # The new name of the project, if it has been renamed. A deploy under the old name clears this.
    renamed_to: str = ""

    @property
    def original(self) -> Parent | None:
        """The project that this one is a copy of."""
        return self.parent if self.parent is not None and self.parent.is_copy else None

    @property
    def claims(self) -> set[str]:
        """The claims of the project's folders and volumes, except for external ones."""
        return {*self.volumes, *(entry.location.claim for entry in self.entries)} - {"", *self.external}

    def find(self, paths: tuple[str, ...]) -> Entry | None:
        """Return the entry for one of these spellings of a path, preferring the earlier spellings."""
        return next((entry for path in paths for entry in self.entries if path in entry.paths), None)

    def updated(self, newer: Record) -> Record:
        """Return this record merged with a newer one.

        Entries that `newer` lacks stay, as another profile may use them.
        """
        entries = {entry.paths: entry for entry in (*self.entries, *newer.entries)}
        volumes = {claim: name for claim, name in self.volumes.items() if name not in newer.volumes.values()}
        return Record(
            tuple(entries.values()),
            tuple(sorted({*self.filled, *newer.filled})),
            volumes | newer.volumes,
            tuple(sorted({*self.external} - newer.volumes.keys() | {*newer.external})),
            self.copied | newer.copied,
            tuple(sorted({*self.deleted, *newer.deleted})),
            tuple(sorted((volumes.keys() - newer.volumes.keys()) & {*self.renamed} | {*newer.renamed})),
            rules=max(self.rules, newer.rules),
            images=self.images,
            last_images=self.last_images,
            hostnames=self.hostnames | newer.hostnames,
            last_mounts=self.last_mounts,
            run_images=self.run_images,
            parent=self.parent,
            renamed_to=self.renamed_to,
        )


@dataclass(frozen=True)
class Mounted:
    """A project's storage in the cluster before a deploy. It is empty for a conversion without a cluster."""

    # The sizes of the namespace's claims that belong to no other project, by name.
    claims: Mapping[str, str] = field(default_factory=dict)
    # By service and mount path, what the workloads mount now.
    services: Mapping[str, Mapping[str, Location]] = field(default_factory=dict)
    record: Record = field(default_factory=Record)
    # Whether the project has no record yet.
    is_unrecorded: bool = True
    # The claims that exist, but whose first copy of data has not finished.
    unfilled: frozenset[str] = frozenset()
    # The namespace's claims that are not `unfilled`, whichever project they belong to.
    present: frozenset[str] = frozenset()
    # By old name, the new name of each service that this deploy renames. Both are DNS labels.
    renamed: Mapping[str, str] = field(default_factory=dict)
    # By Docker's name of a volume, the claim that another project in the namespace has for it.
    of_neighbours: Mapping[str, str] = field(default_factory=dict)
    # The workload manifests of the last deploy, which are known even after `down`.
    last_workloads: Sequence[Mapping[str, Any]] = ()
    # The claims that have never had a volume, and can therefore be replaced by smaller ones.
    unbound: frozenset[str] = frozenset()

    @property
    def copied(self) -> dict[str, str]:
        """The claims in `Record.copied`, plus those that were evidently filled although the record does not say so.

        Earlier releases recorded only that a copy was to be made, and a deploy can be killed right after a copy.
        """
        used = {location.claim for mounts in self.services.values() for location in mounts.values()}
        succeeded = (self.present | used - self.unfilled).intersection(self.record.filled)
        return dict.fromkeys(sorted(succeeded), "") | self.record.copied


def spellings(path: Path, folder: Path) -> tuple[str, ...]:
    """Return a path in up to three spellings: relative to the project's folder, relative to `~`, and absolute.

    Whichever way the file names the path, one of these is the same on a colleague's computer.
    """
    home = os.path.expanduser("~")  # noqa: PTH111 - Path.home fails for a user without a home
    from_home = [f"~/{path.relative_to(home)}"] if path.is_relative_to(home) else []
    return (os.path.relpath(path, folder), *from_home, str(path))


def locations_of(workload: Mapping[str, Any]) -> dict[str, dict[str, Location]]:
    """Return the claims, node folders and read-only copies that a workload mounts, by container and mount path."""
    pod = workload["spec"]["template"]["spec"]
    volumes = {volume["name"]: volume for volume in pod.get("volumes") or ()}
    node = (pod.get("nodeSelector") or {}).get(LABEL_HOSTNAME, EVERY_NODE)
    return {
        container["name"]: {
            mount["mountPath"]: location
            for mount in container.get("volumeMounts") or ()
            if (location := _location(volumes.get(mount["name"], {}), mount, node)) is not None
        }
        for container in (*pod.get("initContainers", ()), *pod["containers"])
    }


def _location(volume: Mapping[str, Any], mount: Mapping[str, Any], node: str) -> Location | None:
    if host := volume.get("hostPath"):
        return Location(Kind.NODE, node=node, path=host["path"], path_type=host.get("type", ""))
    claim = volume.get("persistentVolumeClaim")
    if claim and not (claim.get("readOnly") and claim["claimName"].startswith(COPY_PREFIX)):
        return Location(Kind.DATA, claim=claim["claimName"], path=mount.get("subPath", ""))
    return Location(Kind.FILES) if claim or "configMap" in volume or "secret" in volume else None
