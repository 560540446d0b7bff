"""Protects data that exists only inside a running container, because an earlier deploy gave its path no claim. Pure.

Replacing the pod would delete that data. So the service keeps its pods as long as its definition is unchanged. If it
has changed, the deploy is refused until the user has copied the data out.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace

from cli.compose import inspected, naming
from cli.compose.cluster.objects import containers_of, name_of
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject, Workload
from cli.compose.convert.service import anonymous
from cli.compose.convert.storage.colocation import claims_of
from cli.compose.draft.kept_workloads import as_applied, keep_workloads
from cli.compose.draft.same_service import is_legacy, is_same
from cli.compose.mounted import locations_of
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from kybern.formatting import claim_argument

_MAYBE = "its image cannot be inspected, and may have a VOLUME whose data is only in the running container"


@dataclass(frozen=True)
class _Service:
    """A service that was started without an inspection of its image."""

    name: str
    present: Document
    desired: Workload
    is_unchanged: bool
    # By path, the new claims that would be mounted where the container has its own files now.
    claims: Mapping[str, str]

    @property
    def is_unknown(self) -> bool:
        """Whether the service runs, and its image has still not been inspected for VOLUMEs."""
        container = next(each for each in containers_of(self.desired.document) if each["name"] == self.name)
        return _runs(self.present) and not inspected.is_inspected(self.desired.document, container)


def protect(
    converted: ConvertedProject,
    state: State,
    *,
    force: bool = False,
    uninspected: Weight | None = None,
    recreated: Collection[str] = (),
    unchanged: Collection[str] = (),
) -> ConvertedProject:
    """Return the project with the unchanged services that may hold such data kept as they run, and with notes.

    `force` lets a changed service lose the data. If images cannot be inspected, `uninspected` is the weight of the note
    about replacing their containers. The `recreated` services count as changed, and the `unchanged` ones are known to
    be unchanged.
    """
    services = [
        replace(each, is_unchanged=each.name not in recreated and (each.is_unchanged or each.name in unchanged))
        for each in _services(converted, state)
    ]
    unmountable = {
        naming.label(n.service) for n in converted.notes if _is_about_a_mount(n) and n.weight is Weight.BLOCKS
    }
    reasons: dict[str, str] = {}
    for service in (service for service in services if service.is_unchanged):
        if service.claims:
            reasons[service.name] = _advice(service, converted.namespace)
        elif is_legacy(service.present) and service.name in unmountable:
            reasons[service.name] = "it runs without a path that still cannot be mounted"
        elif is_legacy(service.present) and service.is_unknown and uninspected is not None:
            reasons[service.name] = _MAYBE
    reasons = _with_neighbours(reasons, services, converted)
    notes = list(_notes_without_mounts(converted, reasons))
    for service in services:
        if service.name in reasons:
            delete = f"kybern compose down {service.name}"
            text = (
                f"it stays as it runs, without new mounts: {reasons[service.name]}. `{delete}` lets an apply renew it"
            )
            notes.append(Note(service.name, "volumes", text, Weight.DATA))
        elif service.claims and not force:
            text = f"{_advice(service, converted.namespace)}; --force-conflicts starts without it"
            notes.append(Note(service.name, "volumes", text, Weight.BLOCKS))
        elif service.is_unknown and uninspected is not None and not service.is_unchanged and not force:
            text = f"{_MAYBE}, which this apply replaces"
            if uninspected is Weight.BLOCKS:
                text = f"{_MAYBE}. Apply when all nodes are upgraded and ready; --force-conflicts replaces it now"
            notes.append(Note(service.name, "volumes", text, uninspected))
    kept = {name_of(s.desired.document): as_applied(s.present, state.project) for s in services if s.name in reasons}
    return replace(keep_workloads(converted, state, kept), notes=notes)


def _is_about_a_mount(note: Note) -> bool:
    return note.field == "volumes" and bool(note.service)


def _notes_without_mounts(converted: ConvertedProject, kept: Mapping[str, str]) -> Iterator[Note]:
    """Yield the project's notes, except those about the mounts of `kept` services, which do not get new mounts.

    A blocking note about such a mount is yielded as one that does not block.
    """
    for note in converted.notes:
        if not _is_about_a_mount(note) or naming.label(note.service) not in kept:
            yield note
        elif note.weight is Weight.BLOCKS:
            yield Note(note.service, note.field, note.text)


def _advice(service: _Service, namespace: str) -> str:
    steps = (
        f"`kybern compose cp {service.name}:{shlex.quote(path)} FOLDER && "
        f"kybern volume import {claim_argument(namespace, claim)} FOLDER`"
        for path, claim in service.claims.items()
    )
    paths = " and ".join(service.claims)
    return f"only the running container has the data in {paths}. To keep it, run {' and '.join(steps)}"


def _runs(workload: Document) -> bool:
    return bool(workload["spec"].get("replicas"))


def _services(converted: ConvertedProject, state: State) -> Iterator[_Service]:
    running = {
        container["name"]: workload
        for workload in state.workloads
        if not workload["metadata"].get("deletionTimestamp")
        for container in containers_of(workload)
        if not inspected.is_inspected(workload, container)
    }
    # Include the cluster's objects, because a rollback's revision names its copies of files without containing them.
    objects = {**state.owned, **{name_of(document): document for document in converted.shared}}
    for desired in converted.workloads:
        for container in containers_of(desired.document):
            if (present := running.get(container["name"])) is not None:
                left_out = _claims_left_out(desired, container, present) if _runs(present) else ()
                claims = {path: claim for path, claim in left_out if claim not in state.filled}
                has_replicas = present["spec"].get("replicas") == desired.document["spec"].get("replicas")
                is_unchanged = has_replicas and is_same(present, state.owned, desired, objects)
                yield _Service(container["name"], present, desired, is_unchanged, claims)


def _claims_left_out(desired: Workload, container: Document, present: Document) -> Iterator[tuple[str, str]]:
    """Yield the path and claim of each new mount at which the `present` container may have data of its own."""
    locations = locations_of(desired.document)[container["name"]]
    before = next(each for each in containers_of(present) if each["name"] == container["name"])
    mounted = {mount["mountPath"] for mount in before.get("volumeMounts", ())}
    for mount in container.get("volumeMounts", ()):
        if (path := mount["mountPath"]) in mounted:
            continue
        if mount["name"].startswith(anonymous.PREFIX):
            yield path, anonymous.claim_name(container["name"], path)
        # Stored (0.2.0): it left out each writable folder that existed on the user's computer.
        elif is_legacy(present) and path in desired.binds and not mount.get("readOnly"):
            location = locations.get(path)
            if location is not None and location.claim:
                yield path, location.claim


def _with_neighbours(
    reasons: Mapping[str, str], services: list[_Service], converted: ConvertedProject
) -> dict[str, str]:
    """Extend `reasons`, by service that keeps its pods, to all other services that mount the same new claims.

    None of them may create such a claim, because a later deploy assumes that an existing claim has the imported data.
    If one of them has changed, none of them keeps its pods.
    """
    awaited = {claim for service in services if service.name in reasons for claim in service.claims.values()}
    users = {
        container["name"]
        for workload in converted.workloads
        if claims_of(workload.document) & awaited
        for container in containers_of(workload.document)
    }
    if users <= {service.name for service in services if service.is_unchanged}:
        return {**dict.fromkeys(users, "it shares a volume with a service that stays"), **reasons}
    return {name: reason for name, reason in reasons.items() if name not in users}
