"""Carries out `--rename OLD=NEW`, so that what the cluster has under an old name belongs to the new name. Pure.

A claim cannot be renamed, and its data is not moved. Instead, the project's *record*, the ConfigMap with its decisions
about mounts, maps the new name to the old claim. `verbs/preparation.py` calls `on_top_of` before each conversion, also
without the option. It edits the record in memory, so the conversion finds the old claims under the new names.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from msgspec import structs

from cli.compose import inspected, naming
from cli.compose.cluster.objects import containers_of, name_of, services_of
from cli.compose.cluster.rollout import pending
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import anonymous
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage import claim_names
from cli.compose.draft.same_service import is_legacy
from cli.compose.errors import ComposeError
from cli.compose.load.project import Project
from cli.compose.load.short_syntax import absolute_path
from cli.compose.mounted import Entry, Kind, Location, Mounted, spellings
from cli.compose.notes import Note, Weight

# Pairs of old and new name. A mapping can be used if no old name occurs twice.
Renames = Mapping[str, str] | Sequence[tuple[str, str]]


class _MismatchError(Exception):
    """Raised with the reason why a rename does not fit one kind of thing: a service, a volume or a folder."""


def parse_flags(words: Sequence[str]) -> list[tuple[str, str]]:
    """Parse each `OLD=NEW` into a pair. A name may occur twice, because a service and a volume may both have it.

    Raises:
        ComposeError: when a flag is malformed.
    """
    pairs = [word.partition("=")[::2] for word in words]
    for word, pair in zip(words, pairs, strict=True):
        if not all(pair):
            raise ComposeError(f"--rename must be OLD=NEW, not {word!r}")
    return pairs


def on_top_of(settings: ConvertOptions, state: State, project: Project, pairs: Renames) -> ConvertOptions:
    """Return the conversion's options with the project's stored mounts, images and hosts, after the renames.

    Raises:
        ComposeError: when a rename does not fit, or a record cannot be read.
    """
    mounted, images = renamed(state.mounted(), project, pairs), inspected.recorded(state.workloads)
    for workload in filter(is_legacy, state.workloads):
        for old in mounted.renamed.keys() & {container["name"] for container in containers_of(workload)}:
            problem = f"--rename: an older Kybern has started {old}, which may have data in its container"
            raise ComposeError(problem, "apply the file with the old name first")
    images |= {new: images[old] for old, new in mounted.renamed.items() if old in images and new not in images}
    services = {naming.label(name): name for name in project.services}
    https = settings.https.on_top_of(state.owned, {old: services[new] for old, new in mounted.renamed.items()})
    rolled_out = frozenset(service for each in state.workloads if not pending(each) for service in services_of(each))
    return replace(settings, mounted=mounted, images=images, https=https, applied=state.owned, rolled_out=rolled_out)


def renamed(mounted: Mounted, project: Project, pairs: Renames) -> Mounted:
    """Return the project's mounts under their new names. One pair can rename both a service and a volume.

    Repeating a rename changes nothing, so an interrupted command can be typed again. Raises ComposeError if a rename
    fits neither a service, nor a volume, nor a folder.
    """
    for old, new in pairs.items() if isinstance(pairs, Mapping) else pairs:
        kinds = {_service: new in project.services, _volume: new in project.volumes, _folder: _is_path(new)}
        attempts, problems = [rename for rename, fits in kinds.items() if fits], []
        for rename in attempts:
            try:
                mounted = rename(mounted, project, old, new)
            except _MismatchError as error:
                problems.append(str(error))
        if len(problems) == len(attempts):
            problem = ", and ".join(problems) or f"the file has no service or volume {new}"
            raise ComposeError(f"--rename {old}={new}: {problem}")
    return mounted


def _is_path(word: str) -> bool:
    return word.startswith((".", "/", "~"))


def _service(mounted: Mounted, project: Project, old_name: str, new_name: str) -> Mounted:
    """Move a service's mounts, host name and anonymous volumes to its new name."""
    old, new = naming.label(old_name), naming.label(new_name)
    if old in map(naming.label, (*project.services, *project.inactive)):
        raise _MismatchError(f"the file still has the service {old_name}")
    if mounted.renamed.get(old, new) != new:
        raise _MismatchError(f"another --rename makes {mounted.renamed[old]} of the service {old_name}")
    if mounted.services and not mounted.services.keys() & {old, new}:
        raise _MismatchError(f"the project runs no service {old_name}")
    volumes = dict(mounted.record.volumes)
    # The claim of an anonymous volume ends in SERVICE-REPLICA. A claim for replica 1 means that there are several
    # replicas, whose claims cannot be assigned to another name.
    for claim in sorted(mounted.claims):
        if anonymous.is_claim_of(old, name := volumes.get(claim, claim)):
            if f"{claim.removesuffix('0')}1" in mounted.claims:
                problem = (
                    f"--rename: each replica of {old_name} has an anonymous volume that is named after the service"
                )
                raise ComposeError(problem, "keep the name, or move the files with `kybern volume import`")
            volumes = _assign_claim(volumes, claim, f"{name.removesuffix(f'{old}-0')}{new}-0")
    services = {name: mounts for name, mounts in mounted.services.items() if name != old}
    if old in mounted.services:
        services.setdefault(new, mounted.services[old])
    hostnames = {new if name == old else name: host for name, host in mounted.record.hostnames.items()}
    record = structs.replace(mounted.record, volumes=volumes, hostnames=hostnames)
    return replace(mounted, services=services, record=record, renamed={**mounted.renamed, old: new})


def _volume(mounted: Mounted, project: Project, old: str, new: str) -> Mounted:
    """Assign the claim of `old`, which is a volume, a folder or a claim, to the file's volume `new`."""
    claim, claims = _claim_of(mounted, project, old), claim_names.of_volumes(project, mounted)
    # In `db=db`, the first word is a claim, since giving a volume its own claim would change nothing.
    claim = old if old == new and old in mounted.claims else claim
    # The rename has been done already: an earlier deploy with this option removed the old name from the record.
    if not claim and claims[new] in mounted.claims and claims[new] not in claim_names.spellings(project, new):
        return mounted
    if not claim:
        raise _MismatchError(f"the project has no volume or claim {old}")
    if others := [key for key, other in claims.items() if other == claim and key != new]:
        raise _MismatchError(f"the claim {claim} is still that of the volume {others[0]}")
    volumes = _assign_claim(mounted.record.volumes, claim, claim_names.docker_name(project, new))
    entries = tuple(entry for entry in mounted.record.entries if entry.location.claim != claim)
    return replace(mounted, record=structs.replace(mounted.record, volumes=volumes, entries=entries))


def _folder(mounted: Mounted, project: Project, old: str, new: str) -> Mounted:
    """Assign the claim of `old`, which is a volume, a folder or a claim, to the folder at the path `new`."""
    paths = _spellings(project, new)
    if not (claim := _claim_of(mounted, project, old)):
        # If the new path has a claim, the rename has been done already.
        if (entry := mounted.record.find(paths)) is not None and entry.location.kind is Kind.DATA:
            return mounted
        raise _MismatchError(f"no claim has the data of {old}")
    before = mounted.record.find(_spellings(project, old)) if _is_path(old) else None
    after = structs.replace(before, paths=paths) if before else Entry(paths, Location(Kind.DATA, claim), writable=True)
    others = (entry for entry in mounted.record.entries if entry not in (before, mounted.record.find(paths)))
    return replace(mounted, record=structs.replace(mounted.record, entries=(*others, after)))


def _spellings(project: Project, path: str) -> tuple[str, ...]:
    """Return the forms in which the record may have stored a folder's path."""
    return spellings(Path(absolute_path(path, project.folder)), Path(os.path.normpath(project.folder)))


def _claim_of(mounted: Mounted, project: Project, old: str) -> str:
    """Return the existing claim that `old` refers to: a folder's path, a volume's key or name, or a claim's name."""
    if _is_path(old):
        entry = mounted.record.find(_spellings(project, old))
        candidates = [entry.location.claim] if entry else []
    else:
        # The options that the file now gives a volume, such as `name`, say nothing about the old volume of that key.
        earlier = replace(project, volumes={})
        name = claim_names.docker_name(earlier, old)
        recorded = [claim for claim, holder in mounted.record.volumes.items() if holder in (name, old)]
        candidates = [*recorded, old, *claim_names.spellings(earlier, old)]
    return next((claim for claim in candidates if claim in mounted.claims), "")


def _assign_claim(volumes: Mapping[str, str], claim: str, name: str) -> dict[str, str]:
    """Return `Record.volumes` with `claim` as the only claim of the volume `name`."""
    return {**{other: holder for other, holder in volumes.items() if holder != name}, claim: name}


def changed_hostnames(converted: ConvertedProject, state: State, renamed: Mapping[str, str]) -> Iterator[Note]:
    """Yield a note for each renamed StatefulSet whose host name changes with it, since programs may store that name."""
    after = {name_of(workload.document): workload.document for workload in converted.workloads}
    for old, new in renamed.items():
        workloads = (state.owned.get(("StatefulSet", old)), after.get(("StatefulSet", new)))
        if all(each and "hostnameOverride" not in each["spec"]["template"]["spec"] for each in workloads):
            text = f"it becomes {new}-0. If the program files its data under that name, add `hostname: {old}-0`"
            yield Note(new, "hostname", text, Weight.DATA)
