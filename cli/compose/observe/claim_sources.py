"""Finds the files and Docker volumes on this computer that are to be copied into a project's new claims.

When a project moves from Docker into the cluster, its services must start with their data. `observation.py` calls
`plan_copies`, which returns a `Copy` for each new claim that has a source here, and `execute/claim_import.py` later
sends the files. A claim that has its data already gets no such copy. A source is a folder or file of data (`Path`), a
volume of Docker, or a read-only tree of configuration or code (`Tree`).

A *blocker* is a note that refuses the deploy, for example because a local container still writes to a source. In a
docstring, "Blocks" means that the function waits for the disk or for Docker, and must run in a thread.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import (
    CLAIM,
    containers_of,
    name_of,
)
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import anonymous
from cli.compose.convert.storage import local_docker, local_files
from cli.compose.convert.storage.colocation import claims_of
from cli.compose.convert.storage.local_docker import DockerError
from cli.compose.convert.storage.local_files import Tree
from cli.compose.convert.storage.mac_owners import is_from_a_mac
from cli.compose.convert.storage.model import DockerVolume, Origin
from cli.compose.images.docker_builds import has_docker
from cli.compose.mounted import FOLLOW, Record, locations_of
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from kybern.claims.users import User, users_in
from kybern.formatting import claim_argument, several

_NO_DATA = "--no-data starts without it"


@dataclass(frozen=True)
class Copy:
    """A claim to create, and the source of its files. `size` is in bytes, and 0 if unknown."""

    claim: str
    origin: Origin
    size: int
    # Whether Docker reads the path, and not this process.
    by_engine: bool = False

    @property
    def source(self) -> str:
        """The origin, as messages name it."""
        return str(self.origin.path if isinstance(self.origin, Tree) else self.origin)

    @property
    def is_data(self) -> bool:
        """Whether a service may have written the source's files."""
        if isinstance(self.origin, Path):
            return self.by_engine or local_files.has_content(self.origin)
        return isinstance(self.origin, DockerVolume)

    @property
    def is_only_here(self) -> bool:
        """Whether the source holds data that other checkouts of the project lack."""
        return self.is_data and not (isinstance(self.origin, Path) and local_files.is_as_checked_out(self.origin))


def new_claims(converted: ConvertedProject, present: Collection[str]) -> set[str]:
    """Return the claims that the project needs, and that are not among those `present`. Pure."""
    used = {claim for workload in converted.workloads for claim in claims_of(workload.document)}
    # The claims of a StatefulSet's template are not among its pods' volumes.
    used |= {name for kind, name in map(name_of, converted.shared) if kind == CLAIM}
    return used.difference(present)


def record_after(before: Record, converted: ConvertedProject, copies: Sequence[Copy], *, done: bool = True) -> Record:
    """Return the project's record with this deploy's mounts and copies. Pure.

    Unless the copies are `done`, it only says which claims need data, and not that they have got it.
    """
    data = [copy for copy in copies if copy.is_only_here]
    newer = Record(
        converted.record.entries,
        tuple(copy.claim for copy in data),
        dict(converted.names),
        tuple(claim for claim in converted.names if (CLAIM, claim) in converted.external),
        {copy.claim: copy.source if isinstance(copy.origin, DockerVolume) else "" for copy in data if done},
        renamed=converted.renamed,
    )
    created = new_claims(converted, ()) if done else set()
    return msgspec.structs.replace(before.updated(newer), deleted=tuple(sorted(set(before.deleted) - created)))


def plan_copies(converted: ConvertedProject, state: State, *, with_data: bool) -> tuple[list[Copy], list[Note]]:
    """Return the copies for the project's new claims, and notes about what blocks them or starts empty. Blocks."""
    new = new_claims(converted, state.filled)
    origins = {claim: origin for claim, origin in converted.origins.items() if claim in new}
    copies = [Copy(claim, origin, origin.size) for claim, origin in origins.items() if isinstance(origin, Tree)]
    # Even --no-data copies a single file, without which its service cannot start, and a folder with `--mount
    # PATH=follow`, which holds code and not data.
    following = {claim for claim, folder in converted.folders.items() if folder.choice == FOLLOW}
    paths = {
        claim: path
        for claim, path in origins.items()
        if isinstance(path, Path) and (with_data or path.is_file() or claim in following)
    }
    volumes = {claim: origin for claim, origin in origins.items() if isinstance(origin, DockerVolume) and with_data}
    notes: list[Note] = []
    mapped = _with_mapped_owners(paths.values())
    for claim, path in paths.items():
        try:
            copies.append(Copy(claim, path, local_files.readable_size(path), by_engine=path in mapped))
        except OSError as error:
            if path in mapped:
                copies.append(Copy(claim, path, 0, by_engine=True))
                continue
            problem = f"{path} cannot be read whole: {error.filename}: {error.strerror}"
            notes.append(_blocker(f"{problem}. {local_files.SUDO_ADVICE}"))
    notes += (note for copy in copies for note in _foreign_owner(converted, copy))
    notes += _on_the_engines_machine(converted, new if with_data else (), copies)
    unnamed = {claim for claim in new if claim.startswith(anonymous.PREFIX) and with_data}
    has_folders = any(copy.is_data for copy in copies)
    if (has_folders or volumes or unnamed) and has_docker():
        try:
            copies += _from_docker(volumes | _anonymous_volumes(converted.project, unnamed))
            notes += map(_blocker, find_writers(copies))
            notes += _starting_empty(volumes, copies)
        except DockerError as error:
            if has_folders and not error.is_stopped:
                notes.append(_blocker(f"Docker does not say whether containers still write to the folders: {error}"))
            elif names := several(sorted({*volumes, *unnamed})):
                notes.append(docker_is_silent(names, error, state))
    else:
        notes += _starting_empty(volumes, copies)
    for claim in sorted((new & state.claims.keys()) - {copy.claim for copy in copies}):
        problem = f"the volume {claim} waits for an import, and this apply copies nothing into it"
        notes.append(_blocker(f"{problem}. Fill it with `kybern volume import`, or delete the claim"))
    return copies, notes


def _with_mapped_owners(paths: Collection[Path]) -> set[Path]:
    """Return the paths that a rootless Docker may have written to.

    Their files have mapped uids on this computer, and only that engine knows which owners its containers saw.
    """
    # If Docker does not answer, the search for running writers reports that.
    with contextlib.suppress(DockerError):
        if paths and has_docker() and local_docker.is_rootless_here():
            containers = local_docker.containers()
            mounted = (path for path in paths if local_docker.mounting(path, containers) and os.access(path, os.R_OK))
            return {*filter(local_files.has_subordinate_owner, paths), *filter(local_files.has_content, mounted)}
    return set()


def _starting_empty(volumes: Mapping[str, DockerVolume], copies: Sequence[Copy]) -> list[Note]:
    """Return a note about the volumes that Docker lacks, whose claims start empty.

    The note names the engine that was asked, because another user's or context's engine may have the data.
    """
    if not (absent := sorted(volumes.keys() - {copy.claim for copy in copies})):
        return []
    names = ", ".join(f"{claim} ({volumes[claim].name})" for claim in absent)
    cause = f"{local_docker.engine_name()} lacks them" if has_docker() else "there is no `docker` command to ask"
    return [Note("", "volumes", f"these start empty, because {cause}: {names}", Weight.DATA)]


def _on_the_engines_machine(converted: ConvertedProject, new: Collection[str], copies: Sequence[Copy]) -> list[Note]:
    """Return a note for each new claim's folder if Docker runs on another machine.

    The project's containers have then written to that machine's folder, and the copy of this computer's lacks their
    data.
    """
    folders = {claim: folder for claim, folder in converted.folders.items() if claim in new}
    if not folders or not has_docker() or not local_docker.is_on_another_machine():
        return []
    engine, mounts, notes = local_docker.engine_name(), {}, []
    # Without an answer, each folder still gets its note.
    with contextlib.suppress(DockerError):
        mounts = {
            mount.source: f"{container.name.lstrip('/')}:{mount.destination}/."
            for container in local_docker.containers()
            for mount in container.mounts or ()
            if mount.writable
        }
    for claim, folder in folders.items():
        there = mounts.get(str(folder.path))
        text = f"{engine} runs on another machine, and the folder {folder.shown} of that machine is not copied"
        if there is None or any(copy.claim == claim and copy.is_only_here for copy in copies):
            notes.append(
                Note("", "volumes", f"{text}. Import data from there with `kybern volume import`", Weight.DATA)
            )
            continue
        command = (
            f"docker cp {shlex.quote(there)} - | kybern volume import {claim_argument(converted.namespace, claim)} -"
        )
        notes.append(_blocker(f"{text}. Stop the project, and run `{command}`; {_NO_DATA}"))
    return notes


def _foreign_owner(converted: ConvertedProject, copy: Copy) -> Iterator[Note]:
    """Yield a warning for each service that may be unable to write to a copy because of its owner.

    An engine may show its containers other owners than the files have on this computer. Files from a Mac need no
    warning, because `execute/handover.py` changes their owner.
    """
    if not isinstance(copy.origin, Path) or copy.by_engine or not copy.is_data:
        return
    if is_from_a_mac(status := copy.origin.stat()):
        return
    for document in (workload.document for workload in converted.workloads):
        for container in containers_of(document):
            context, places = container.get("securityContext", {}), locations_of(document)[container["name"]]
            paths = {path for path, place in places.items() if place.claim == copy.claim}
            writes = any(m["mountPath"] in paths and not m.get("readOnly") for m in container.get("volumeMounts", ()))
            # Without `user:`, the image's user is unknown here. Then only an owner that rootless Docker has mapped is
            # suspect.
            user = context.get("runAsUser")
            is_foreign = (
                status.st_uid >= local_files.FIRST_SUBORDINATE_ID if user is None else user not in (0, status.st_uid)
            )
            is_open = status.st_mode & stat.S_IWOTH or (
                status.st_mode & stat.S_IWGRP and status.st_gid == context.get("runAsGroup")
            )
            if writes and is_foreign and not is_open:
                text = (
                    f"{copy.source} belongs to the user {status.st_uid}, and its copy keeps that owner, so the service "
                    "may not be able to write to it. If Docker shows other owners, let it read the files: "
                    f"`docker cp CONTAINER:{min(paths)}/. - | kybern volume import "
                    f"{claim_argument(converted.namespace, copy.claim)} - --overwrite`"
                )
                yield Note(container["name"], "volumes", text, Weight.DATA)


def volumes_left_behind(converted: ConvertedProject, state: State) -> list[Note]:
    """Return a blocker for each volume of Docker that a new service would start without. Blocks.

    This is for a deploy that cannot inspect images, and so does not know their `VOLUME`s.
    """
    running = {container["name"] for workload in state.workloads for container in containers_of(workload)}
    mounted = {
        container["name"]: {mount["mountPath"].rstrip("/") for mount in container.get("volumeMounts", ())}
        for workload in converted.workloads
        for container in containers_of(workload.document)
        if container["name"] not in running
    }
    try:
        containers = local_docker.containers() if mounted and has_docker() else []
    except DockerError as error:
        return [docker_is_silent("the images' VOLUMEs", error, state)]
    notes = []
    for container in containers:
        service = container.service_in(converted.project)
        paths = mounted.get(naming.label(service)) if service else None
        for mount in container.mounts or ():
            if paths is not None and mount.name and mount.destination not in paths:
                text = f"Docker has data for {mount.destination}. Add that bare path to `volumes:`; {_NO_DATA}"
                notes.append(Note(service, "volumes", text, Weight.BLOCKS))
    return notes


def docker_is_silent(volumes: str, error: DockerError, state: State) -> Note:
    """Return the note that Docker cannot be asked for the data of these volumes.

    It blocks only a project's first deploy. Later ones often come from CI, whose `docker` has no engine.
    """
    if state.workloads:
        text = f"Docker cannot be asked for the data of {volumes}, so none is copied: {error}"
        return Note("", "volumes", text, Weight.DATA)
    remedy = "Start Docker" if error.is_stopped else "Apply as a user for whom `docker ps` works"
    return _blocker(f"Docker may have the data of {volumes}. {remedy}; {_NO_DATA}. The error: {error}")


def _blocker(text: str) -> Note:
    return Note("", "volumes", text, Weight.BLOCKS)


def _anonymous_volumes(project: str, wanted: set[str]) -> dict[str, DockerVolume]:
    """Return for each `wanted` claim the anonymous volume that its service's first container has at its path."""
    volumes: dict[str, DockerVolume] = {}
    for container in sorted(local_docker.containers() if wanted else (), key=lambda container: container.name):
        if service := container.service_in(project):
            for mount in container.mounts or ():
                if mount.name and (claim := anonymous.claim_name(naming.label(service), mount.destination)) in wanted:
                    volumes.setdefault(claim, DockerVolume(mount.name))
    return volumes


def _from_docker(volumes: Mapping[str, DockerVolume]) -> list[Copy]:
    names = local_docker.volume_names() if volumes else set()
    present = {claim: volume for claim, volume in volumes.items() if volume.name in names}
    sizes = local_docker.volume_sizes() if present else {}
    return [Copy(claim, volume, sizes.get(volume.name, 0)) for claim, volume in present.items()]


def find_writers(copies: Sequence[Copy]) -> Iterator[str]:
    """Yield a refusal for each source to which a container of this computer may write. Raises DockerError."""
    sources = [copy.origin for copy in copies if copy.is_data and not isinstance(copy.origin, Tree)]
    containers = local_docker.containers() if sources else []
    for source in sources:
        if writers := local_docker.writers(source, containers):
            problem = f"{source} cannot be copied while {several(writers)} may write to it"
            yield f"{problem}. Run `docker compose stop` first; {_NO_DATA}"


def changes_mounts(converted: ConvertedProject, present: Sequence[Document]) -> bool:
    """Return whether the project mounts its claims differently than the `present` workloads do.

    If it does not, the deploy need not read who else uses the claims.
    """

    def mounts(users: Sequence[User]) -> set[tuple[object, ...]]:
        return {(user.claim, user.name, user.container, user.path, user.writes, user.pods) for user in users}

    return mounts(users_in(present, new_claims(converted, ()))) != mounts(users_after(converted))


def users_after(converted: ConvertedProject) -> list[User]:
    """Return the mounts of claims that the project has once it is applied. Pure."""
    return users_in([workload.document for workload in converted.workloads], new_claims(converted, ()))
