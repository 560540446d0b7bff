"""Finds the folders and Docker volumes into which `move-out` copies a project's claims. Pure.

Such a place is the claim's *home*. Every path and name comes from the Compose file on this computer. The project's
record of mounts in the cluster, which others can write, only says which claim belongs to each home. Otherwise a forged
record could make the command write to any path of this computer.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from cli.compose import naming
from cli.compose.cluster.objects import CLAIM, containers_of
from cli.compose.cluster.state import State
from cli.compose.convert.service import anonymous
from cli.compose.convert.storage import claim_names, drivers
from cli.compose.load.fields import Fields
from cli.compose.load.project import Project
from cli.compose.mounted import Entry, Kind, spellings
from cli.compose.ownership import COPY, role_of
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.claims.users import template_claims
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import printable

PROJECT_LABEL = "com.docker.compose.project"


@dataclass(frozen=True, order=True)
class PathHome:
    """A folder or file on this computer that gets a claim's files. `inner` is its path within the claim."""

    path: Path
    claim: str
    inner: str = ""


@dataclass(frozen=True)
class VolumeHome:
    """A volume of Docker that gets a claim's files."""

    name: str
    claim: str
    labels: dict[str, str]


@dataclass(frozen=True)
class Heir:
    """A stopped container that holds a service's anonymous volumes.

    Docker Compose takes it for the service's last container, and gives its volumes to the one that replaces it.
    """

    name: str
    labels: dict[str, str]
    # By path, the names of the volumes.
    volumes: dict[str, str] = field(default_factory=dict)


@dataclass
class Homes:
    """The places in which Docker Compose expects a project's data. In `paths`, a folder comes before those in it."""

    paths: list[PathHome] = field(default_factory=list)
    volumes: list[VolumeHome] = field(default_factory=list)
    heirs: list[Heir] = field(default_factory=list)
    # The claims with data for which the Compose file has no place, and further warnings for the user.
    left: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def plan(project: Project, state: State) -> Homes:
    """Find the place of each claim that has data. `project` has the services of all profiles.

    Raises:
        UserError: when stopping the project would delete a claim, or the data of one is missing.
    """
    mounted, homes = state.mounted(), Homes()
    used = {name for name in state.filled if state.claims[name]["spec"].get("volumeName")}
    entries = {
        source: entry
        for source in sorted(set(_sources(project)))
        if (entry := mounted.record.find(spellings(source, project.folder))) is not None
    }
    for source, entry in entries.items():
        _add_path(homes, project, source, entry, used)
    for key, claim in claim_names.of_volumes(project, mounted).items():
        definition = Fields(project.volumes[key], f"volumes.{key}")
        is_plain = drivers.is_plain(definition.text("driver") or "local", definition.pairs("driver_opts"))
        if claim in used and is_plain and not definition.pairs("driver_opts").get("type"):
            labels = {PROJECT_LABEL: claim_names.compose_name(project), "com.docker.compose.volume": key}
            homes.volumes.append(VolumeHome(claim_names.docker_name(project, key), claim, labels))
    _add_anonymous(homes, project, state, used)
    own = {name for (kind, name), document in state.owned.items() if kind == CLAIM and role_of(document) != COPY}
    own |= mounted.record.claims | set(mounted.record.external)
    for name in sorted(own & state.filled):
        _check(name, state.claims[name]["metadata"])
    homes.left = sorted(own & used - {home.claim for home in homes.paths} - {home.claim for home in homes.volumes})
    return homes


def hostnames(state: State) -> dict[str, str]:
    """Return by service with data the host name that it has in the cluster, and would not have under Docker."""
    names = {}
    for workload in (each for each in state.workloads if each["kind"] == "StatefulSet"):
        service, pod = workload["metadata"]["name"], workload["spec"]["template"]["spec"]
        if not pod.get("hostname") and not pod.get("hostNetwork"):
            names[service] = pod.get("hostnameOverride") or f"{service}-0"
    return names


def _check(claim: str, metadata: Document) -> None:
    if "deletionTimestamp" in metadata:
        problem = f"claim {claim} is being deleted, and its files would go with its last pod"
        raise UserError(f"nothing was changed: {problem}", "save them with `kybern volume export` first")
    if hold := (metadata.get("annotations") or {}).get(VOLUME_HOLD):
        raise UserError(printable(f"nothing was changed: claim {claim} cannot be copied: {hold}"))


def _sources(project: Project) -> Iterator[Path]:
    """Yield the paths on this computer that the file mounts, directly or as the device of a volume."""
    for service in project.services.values():
        yield from (Path(m["source"]) for m in (service.get("volumes") or {}).values() if m.get("type") == "bind")
    for key, definition in project.volumes.items():
        settings = Fields(definition, f"volumes.{key}").pairs("driver_opts")
        if "bind" in drivers.options_of(settings) and (device := settings.get("device")):
            yield project.folder / device


def _add_path(homes: Homes, project: Project, source: Path, entry: Entry, used: set[str]) -> None:
    location, inner = entry.location, PurePosixPath(entry.location.path)
    outer = [home for home in homes.paths if home.path in source.parents]
    if location.kind is Kind.NODE:
        homes.notes.append(f"{source} stands for {location}, which stays on the node")
    elif location.kind is Kind.FILES and outer:
        homes.notes.append(f"{source} gets the version in the volume of {outer[-1].path}, which may be older")
    if location.kind is not Kind.DATA or location.claim not in used or any(h.claim == location.claim for h in outer):
        return
    if project.folder.is_relative_to(source):
        homes.notes.append(f"{source} is not replaced, because it holds the Compose file")
    elif not inner.is_absolute() and ".." not in inner.parts:
        homes.paths.append(PathHome(source, location.claim, location.path))


def _add_anonymous(homes: Homes, project: Project, state: State, used: set[str]) -> None:
    services, name = {naming.label(service): service for service in project.services}, claim_names.compose_name(project)
    heirs: dict[str, Heir] = {}
    for label, number, path, claim in _anonymous_mounts(state):
        if label not in services or claim not in used or ":" in path:
            continue
        if (volume := VolumeHome(f"{name}_{claim}", claim, {})) not in homes.volumes:
            homes.volumes.append(volume)
        # Compose ignores a container without the label `config-hash`, and replaces one whose hash does not match.
        own = {"service": services[label], "container-number": str(number), "oneoff": "False", "config-hash": "none"}
        labels = {PROJECT_LABEL: name, **{f"com.docker.compose.{key}": value for key, value in own.items()}}
        container = f"{name}-{services[label]}-{number}"
        heirs.setdefault(container, Heir(container, labels)).volumes[path] = volume.name
    homes.heirs += heirs.values()


class _AnonymousMount(NamedTuple):
    service_label: str
    # Counts from 1, as in Docker's names of containers.
    container_number: int
    path: str
    claim: str


def _anonymous_mounts(state: State) -> Iterator[_AnonymousMount]:
    """Yield each container's mounts of anonymous volumes."""
    for workload in state.workloads:
        volumes = {volume["name"]: volume for volume in workload["spec"]["template"]["spec"].get("volumes") or ()}
        for container in containers_of(workload):
            for mount in (m for m in container.get("volumeMounts") or () if m["name"].startswith(anonymous.PREFIX)):
                if source := volumes.get(mount["name"], {}).get("persistentVolumeClaim"):
                    yield _AnonymousMount(container["name"], 1, mount["mountPath"], source["claimName"])
                elif mount["name"] not in volumes:
                    name = workload["metadata"]["name"]
                    for claim, ordinal in template_claims(name, workload["spec"], state.claims).items():
                        if claim == f"{mount['name']}-{name}-{ordinal}":
                            yield _AnonymousMount(container["name"], ordinal + 1, mount["mountPath"], claim)
