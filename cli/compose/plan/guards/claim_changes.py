"""Compares each service's claims before and after a deploy, and reports what happens to their data. Pure.

A deploy is refused if a service would start without its data, beside another writer, or on data that is out of date.
Any other change to a claim only gets a note.

`demands.py` calls `judge` for each `up` and rollback. The three sections below look for data that is left behind, for
further writers, and for data that is out of date. A *note* is a line for the user. A blocking one refuses the deploy,
and usually names the option, such as `--leave-behind`, with which the user accepts the risk (`Consent`).

A `User` is one container's mount of a claim. A `Copy` is a folder or Docker volume of this computer that is about to
fill a new claim. The *record* is the ConfigMap in which earlier deploys have stored which claim holds each folder and
volume, so it also knows the mounts of services that are down.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from cli.compose import naming
from cli.compose.cluster.objects import CRON_JOB, WORKLOADS, ObjectName, containers_of, name_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import anonymous
from cli.compose.convert.storage.model import DockerVolume
from cli.compose.draft.options import Consent
from cli.compose.mounted import COPY_PREFIX, Kind, Location, Mounted, locations_of
from cli.compose.notes import Note, Weight
from cli.compose.observe.claim_sources import Copy, new_claims, users_after
from cli.compose.ownership import Document, is_labelled
from kybern.claims import whereabouts
from kybern.claims.users import User, pods_of
from kybern.claims.whereabouts import Facts, Place, locate


@dataclass(frozen=True)
class Verdict:
    """The notes about claims, and the writers that must be gone before the deploy starts another on the same claim."""

    notes: Sequence[Note]
    # Workloads that are deleted, and created again later.
    stop_first: Sequence[ObjectName] = ()
    # Pods that are terminating already, and that the deploy waits for.
    awaited: Sequence[ObjectName] = ()


@dataclass(frozen=True)
class _Change:
    """A deploy's effect on claims. `before` and `after` have one `User` for each mount of the project's workloads."""

    converted: ConvertedProject
    mounted: Mounted
    facts: Facts
    consent: Consent
    removed: Collection[ObjectName]
    before: Sequence[User]
    after: Sequence[User]

    def service_of(self, user: User) -> str:
        return self.mounted.renamed.get(user.container, user.container)

    def is_in_file(self, user: User) -> bool:
        """Return whether a mount belongs to one of the project's services that the Compose file still has."""
        is_own = user.project == self.converted.project and user.kind != "Pod"
        return is_own and self.service_of(user) in self.converted.services

    def is_applied(self, user: User) -> bool:
        """Return whether this deploy applies or removes the workload of a mount.

        It skips those of inactive profiles.
        """
        names = (workload.document["metadata"]["name"] for workload in self.converted.workloads)
        return self.is_in_file(user) and (user.name in names or (user.kind, user.name) in self.removed)

    def gained(self, service: str) -> list[User]:
        """Return a service's mounts of the claims that it did not have before the deploy."""
        had = {user.claim for user in self.before if self.service_of(user) == service}
        return [user for user in self.after if user.container == service and user.claim not in had]


def judge(
    converted: ConvertedProject,
    mounted: Mounted,
    facts: Facts,
    copies: Sequence[Copy],
    *,
    removed: Collection[ObjectName],
    consent: Consent,
) -> Verdict:
    """Check the changes to claims in a deploy that fills the `copies` and first deletes the `removed` objects."""
    sources = {claim: source or "this computer" for claim, source in mounted.copied.items()}
    facts = replace(facts, sources=sources)
    own = (user for users in facts.users.values() for user in users if user.project == converted.project)
    before = [user for user in own if user.kind != "Pod" and not user.claim.startswith(COPY_PREFIX)]
    after = [user for user in users_after(converted) if not user.claim.startswith(COPY_PREFIX)]
    change = _Change(converted, mounted, facts, consent, removed, before, after)
    moves = list(_moved_folders(change))
    notes = [note for _, note in moves]
    notes += _left_behind(change, {claim for claim, _ in moves})
    notes += [
        *_displaced(change),
        *_second_writers(change),
        *_second_writers_on_nodes(change),
        *_foreign_folders(change),
        *_stale_sources(change, copies),
        *_forgotten_claims(change),
    ]
    stop_first, awaited = set(), set()
    for user, other in _pair_new_writers(change):
        goes_on = any(each.is_writing and (each.claim, each.name) == (other.claim, other.name) for each in after)
        # Wait for a terminating writer, unless it is a StatefulSet's own old pod: the StatefulSet waits for that
        # itself.
        if other.leaving and (other.container != user.container or user.kind != "StatefulSet"):
            awaited.add((other.kind, other.name))
        elif change.is_applied(other) and not goes_on and (other.kind, other.name) not in removed:
            stop_first.add((other.kind, other.name))
    return Verdict(list(dict.fromkeys(notes)), sorted(stop_first), sorted(awaited))


def _note(service: str, text: str, way_out: str, *, allowed: bool) -> Note:
    if allowed:
        return Note(service, "volumes", text, Weight.DATA)
    return Note(service, "volumes", f"{text}. {way_out}", Weight.BLOCKS)


# --- data that is left behind


class _Move(NamedTuple):
    """A bind mount's location before and after the deploy. `service` is empty if only the record has it."""

    service: str
    path: str
    old: Location
    new: Location


class _Successor(NamedTuple):
    """The mount that takes a claim's place, and the value of `--rename` that would keep the data, if there is one."""

    mount: User
    rename: str


def _moved_folders(change: _Change) -> Iterator[tuple[str, Note]]:
    """Yield a note for each bind mount that would start without its present data, with the claim that has that data."""
    converted, mounted, consent = change.converted, change.mounted, change.consent
    moves: dict[str, _Move] = {}
    # Compare the records first, because they also have the folders of services that are down.
    for entry in converted.record.entries:
        recorded = mounted.record.find(entry.paths)
        if recorded is not None and recorded.location.claim in ("", *mounted.claims):
            moves[f"{recorded.location} {entry.location}"] = _Move(
                "", entry.paths[0], recorded.location, entry.location
            )
    for workload in converted.workloads:
        for service, mounts in locations_of(workload.document).items():
            for target, old in mounted.services.get(service, {}).items():
                if target in workload.binds:
                    new = mounts.get(target, Location(Kind.SKIPPED))
                    moves[f"{old} {new}"] = _Move(service, target, old, new)
    for service, where, old, new in moves.values():
        if old.is_left_for(new):
            text = f"{where} has its data in {old}, and would get {new}"
            way_out = f"--mount PATH={old} keeps it; --force-conflicts makes the change"
            if old.claim:
                way_out = (
                    "The earlier path and options keep it, and so does --rename OLD=NEW for a folder that has moved; "
                    f"--leave-behind {old.claim} makes the change"
                )
            allowed = consent.force or old.claim in consent.leave_behind
            yield old.claim, _note(service, text, way_out, allowed=allowed)


def _left_behind(change: _Change, reported: Collection[str]) -> Iterator[Note]:
    """Yield a note for each claim with data that a service stops using, except those that are `reported` already.

    The note blocks the deploy if another claim takes the old one's place. That is what a renamed volume looks like, and
    the service would start with an empty database.
    """
    for claim in sorted(change.mounted.claims.keys() - set(reported)):
        if claim.startswith(COPY_PREFIX) or not (found := locate(change.facts, claim)).has_volume:
            continue
        had = [user for user in change.before if user.claim == claim]
        has = [user for user in change.after if user.claim == claim]
        losers = [user for user in had if all(each.container != change.service_of(user) for each in has)]
        successor = next(filter(None, (_successor(change, user, has) for user in losers if user.writes)), None)
        if not found.users and not has and found.claim is not None:
            # A claim that was brought back from the trash has no labels, so the record says whether it is the
            # project's.
            recorded = change.converted.project if claim in change.mounted.record.claims else ""
            owner = found.claim.metadata.labels.get(naming.PROJECT, recorded)
            successor = _successor_after_delete(change, claim, owner)
        successor = successor or _successor_on_record(change, claim, has)
        if successor is not None:
            user, rename = successor
            text = f"{user.path} would get the claim {user.claim}, and the data in {claim} would be left behind"
            way_out = f"--leave-behind {claim} continues without that data, and deletes nothing"
            way_out = f"If this is a rename, --rename {rename} keeps the data; {way_out}" if rename else way_out
            yield _note(user.container, text, way_out, allowed=claim in change.consent.leave_behind)
            continue
        for user in losers:
            if not has and (change.is_applied(user) or (user.kind, user.name) in change.removed):
                text = f"it no longer gets the volume {claim}, which stays with its data"
                yield Note(user.container, "volumes", text, Weight.DATA)


def _displaced(change: _Change) -> Iterator[Note]:
    """Yield a note for each claim that moves to another path of its service, while a new claim gets its old path."""
    for old in (user for user in change.before if user.writes and locate(change.facts, user.claim).has_volume):
        service = change.service_of(old)
        paths = [user.path for user in change.after if (user.container, user.claim) == (service, old.claim)]
        # A further replica has a claim of its own at the same path, which displaces nothing.
        has_moved = bool(paths) and old.path not in paths
        for new in (user for user in change.gained(service) if has_moved and user.writes and user.path == old.path):
            text = f"{old.path} would get the claim {new.claim}, while its data in {old.claim} moves to {paths[0]}"
            way_out = f"The earlier path keeps it; --leave-behind {old.claim} makes the change, and deletes nothing"
            yield _note(service, text, way_out, allowed=old.claim in change.consent.leave_behind)


def _successor(change: _Change, old: User, remaining: Sequence[User]) -> _Successor | None:
    """Return the mount that replaces the writable mount `old`, or None if no mount does.

    `remaining` are the mounts that the old claim still has after the deploy.
    """
    if change.is_in_file(old):
        gained = [user for user in change.gained(change.service_of(old)) if user.writes]
        candidates = [user for user in gained if user.path == old.path]
        # If nothing writes to the old claim any more, a new mount at any path counts: a new version of a program may
        # keep its data elsewhere.
        candidates += () if any(user.writes for user in remaining) else gained
        return next((_Successor(user, _volume_rename(change, old.claim, user)) for user in candidates), None)
    known = {*change.mounted.services, *(user.container for user in remaining)}
    for user in change.after:
        is_new = user.container not in known and not locate(change.facts, user.claim).users
        if is_new and user.path == old.path and user.program == old.program:
            volume = _volume_rename(change, old.claim, user)
            return _Successor(user, f"{old.container}={user.container}" + (f" --rename {volume}" if volume else ""))
    return None


def _successor_on_record(change: _Change, claim: str, remaining: Sequence[User]) -> _Successor | None:
    """Like `_successor`, for a service that `down` or `rm` has removed. The project's record has its last mounts."""
    for old, mounts in change.mounted.record.last_mounts.items():
        service = change.mounted.renamed.get(old, old)
        if service in change.mounted.services or claim not in mounts.values():
            continue
        writing = [user for user in change.after if user.container == service and user.writes]
        candidates = [user for user in writing if mounts.get(user.path) == claim != user.claim]
        # As in `_successor`: a new version of a program may keep its data at another path.
        if not any(user.writes for user in remaining):
            candidates += (user for user in writing if user.claim not in mounts.values())
        if candidates:
            return _Successor(candidates[0], _volume_rename(change, claim, candidates[0]))
    return None


def _successor_after_delete(change: _Change, claim: str, owner: str) -> _Successor | None:
    """Like `_successor`, for an unused claim of a project that is entirely down.

    No workload is left to say which service had the claim, so any newly mounted claim may be its replacement.
    """
    converted, record = change.converted, change.mounted.record
    if change.mounted.services or owner != converted.project or claim in converted.volumes.values():
        return None
    # A claim that exists but was not in use at `down` counts as new, because its data is out of date.
    known = {*record.last_used, *(() if claim in record.last_used else change.mounted.claims)}
    new = [user for user in change.after if user.writes and user.claim not in known]
    if not (name := record.volumes.get(claim, claim)).startswith(anonymous.PREFIX):
        # The claim may belong to a folder that only a service of an inactive profile mounts.
        if converted.inactive and any(entry.location.claim == claim for entry in record.entries):
            return None
        named = (user for user in new if not user.claim.startswith(anonymous.PREFIX))
        return next((_Successor(user, _volume_rename(change, claim, user)) for user in named), None)
    for user in new:
        old = anonymous.service_at(name, user.path)
        if old == user.container:
            return _Successor(user, _volume_rename(change, claim, user))
        if old and old not in converted.services:
            return _Successor(user, f"{old}={user.container}")
    return None


def _volume_rename(change: _Change, claim: str, new: User) -> str:
    """Return the `OLD=NEW` for `--rename` that gives `claim` to the volume or folder of the `new` mount, or ""."""
    converted = change.converted
    names = [key for key, each in converted.volumes.items() if each == new.claim]
    names += [folder.shown for each, folder in converted.folders.items() if each == new.claim]
    return f"{claim}={names[0]}" if names else ""


# --- further writers


def _pair_new_writers(change: _Change) -> Iterator[tuple[User, User]]:
    """Yield each mount with which a workload begins to write to a claim, paired with each present writer of it."""
    for user in (user for user in change.after if user.is_writing):
        own = (each for each in change.before if (each.claim, each.name) == (user.claim, user.name) and each.writes)
        # Skip workloads that write to the claim already. A finished Job counts as one, since most deploys do not rerun
        # it.
        if not any(each.pods or each.kind == "Job" for each in own):
            yield from ((user, other) for other in locate(change.facts, user.claim).writers)


def _second_writers(change: _Change) -> Iterator[Note]:
    """Yield a note for each claim that gets a second writer. Two databases on one volume would corrupt it.

    Services to which the file gives the same volume share it on purpose, so that note does not block. A writer that is
    no longer in the file, belongs to another project or runs the same program blocks, unless sharing was asked for.
    """
    converted, consent = change.converted, change.consent
    for user, other in _pair_new_writers(change):
        claim = user.claim
        is_own = other.project == converted.project and other.kind != "Pod"
        is_its_task = is_own and other.kind == CRON_JOB and other.container == user.container
        if other.leaving or is_its_task or (is_own and (other.kind, other.name) in change.removed):
            continue
        text = f"it would write to the claim {claim} while {other} does"
        share = f"--share {claim} lets both write"
        if change.is_in_file(other):
            if not change.is_applied(other) or any((u.claim, u.name) == (claim, other.name) for u in change.after):
                yield Note(
                    user.container, "volumes", f"it shares the volume {claim} with {other.container}", Weight.DATA
                )
        elif is_own:
            way_out = f"{_as_rename(other.container, user.container)}; {share}"
            text = f"{text}, which is no longer in the file"
            yield _note(user.container, text, way_out, allowed=claim in consent.share)
        else:
            is_declared = claim in converted.shared_volumes or (
                consent.no_data and claim not in converted.volumes.values()
            )
            is_rival = bool(other.project) or user.program == other.program
            way_out = f"Stop that first, or use another namespace; {share}"
            yield _note(user.container, text, way_out, allowed=is_declared or not is_rival or claim in consent.share)
    for user in change.after:
        had = [each for each in change.before if (each.claim, each.name) == (user.claim, user.name) and each.writes]
        if user.writes and user.pods > 1 and had and had[0].pods == 1:
            yield Note(user.container, "volumes", f"{user.pods} replicas write to the claim {user.claim}", Weight.DATA)


def _second_writers_on_nodes(change: _Change) -> Iterator[Note]:
    """Yield a note for each node folder that a service would write to while a service that left the file still does."""
    converted = change.converted
    own = [
        each for each in change.facts.workloads if each["kind"] in WORKLOADS and is_labelled(each, converted.project)
    ]
    had = {mount for workload in own for mount in written_folders(workload)}
    orphans = {
        folder: service
        for workload in own
        if name_of(workload) not in change.removed and pods_of(workload)
        for service, folder in written_folders(workload)
        if service not in converted.services
    }
    for service, folder in (mount for each in converted.workloads for mount in written_folders(each.document)):
        if folder in orphans and (service, folder) not in had:
            text = f"it would write to {folder} while {orphans[folder]} does, which is no longer in the file"
            way_out = f"{_as_rename(orphans[folder], service)}; --share {folder} lets both write"
            yield _note(service, text, way_out, allowed=folder in change.consent.share)


def written_folders(workload: Document) -> Iterator[tuple[str, str]]:
    """Yield the pairs of service and node folder for a workload's writable hostPath mounts, except sockets."""
    locations = locations_of(workload)
    for container in containers_of(workload):
        for mount in (mount for mount in container.get("volumeMounts", ()) if not mount.get("readOnly")):
            location = locations[container["name"]].get(mount["mountPath"])
            if location is not None and location.kind is Kind.NODE and location.path_type != "Socket":
                yield container["name"], str(location)


def _as_rename(old: str, new: str) -> str:
    return f"If this is a rename, --rename {old}={new} stops {old} first, as --remove-orphans does"


def _foreign_folders(change: _Change) -> Iterator[Note]:
    """Yield a note for each folder whose claim belongs to another project.

    Two projects in one namespace may each have a `./data`, and neither must start on the other's data.
    """
    converted, consent = change.converted, change.consent
    for name, origin in sorted(converted.origins.items()):
        claim = locate(change.facts, name).claim
        owner = claim.metadata.labels.get(naming.PROJECT, converted.project) if claim else converted.project
        if owner != converted.project and isinstance(origin, Path) and all(u.claim != name for u in change.before):
            text = f"{origin} cannot be copied, because the volume {name} belongs to the project {owner}"
            way_out = f"Use another namespace; with --share {name}, both projects use that volume"
            yield _note("", text, way_out, allowed=consent.no_data or name in consent.share)


# --- data that is out of date


def _stale_sources(change: _Change, copies: Sequence[Copy]) -> Iterator[Note]:
    """Yield a note for each new claim that would start with older data than the claim has had before, or with none.

    For example, a claim that was deleted would be filled again from the Docker volume that the project moved in from,
    which lacks all that was written in the cluster.
    """
    facts, record, consent = change.facts, change.mounted.record, change.consent
    by_claim = {copy.claim: copy for copy in copies if copy.is_only_here}
    for claim in sorted(new_claims(change.converted, change.mounted.present)):
        if claim.startswith(COPY_PREFIX):
            continue
        copy = by_claim.get(claim)
        newest = next(iter(_earlier_data(change, claim, copy)), None)
        kept = f"its newest data is in {newest}" if newest and newest.place is not Place.SOURCE else ""
        way_back = newest.restore_command(claim, facts.namespace) if newest else ""
        way_back = f"`{way_back}`" if way_back.startswith("kybern ") else way_back
        if copy is not None and kept and claim in consent.copy_again:
            # The source may well be newer here. After `move-out` it is, but the annotation that said so was deleted
            # with the claim.
            text = f"the volume {claim} is filled from {copy.source}; the cluster's last copy is in {newest}"
            yield Note("", "volumes", text, Weight.DATA)
        elif copy is not None and newest is not None:
            # This computer's files would fill the claim, although the cluster has had data for it.
            is_deleted = claim in record.deleted or newest.claim in record.deleted
            # After `down --volumes`, a folder is copied again without asking, because Docker would have kept it too. A
            # Docker volume is not, because the user expects it to be empty.
            allowed = claim in consent.copy_again or (is_deleted and not isinstance(copy.origin, DockerVolume))
            text = f"the volume {claim} {'is' if allowed else 'would be'} filled from {copy.source}, "
            text += f"although {kept}" if kept else "which was copied before and lacks all that was written since"
            way_out = f"--no-data starts new volumes empty; --copy-again {claim} copies it all the same"
            way_out += f". To continue with the newest data, first: {way_back}" if way_back else ""
            if is_deleted and isinstance(copy.origin, DockerVolume):
                text = f"`down -v` has deleted {claim}, but {copy.source} still has older files"
                way_out = f"To start empty, add --no-data. Otherwise, --copy-again {claim} takes Docker's files"
                way_out += f", and {way_back} brings the deleted ones back" if way_back else ""
            elif allowed and way_back:
                text += f". To use that: {newest.restore_command(claim, facts.namespace, overwrite=True)}"
            yield _note("", text, way_out, allowed=allowed)
        elif copy is not None and Place.TRASH in facts.unseen and change.mounted.is_unrecorded:
            text = f"if {claim} has existed before, the trash may have newer files: {facts.unseen[Place.TRASH]}"
            yield Note("", "volumes", text, Weight.DATA)
        elif copy is None and claim in record.filled and not consent.no_data:
            # An earlier deploy had data to copy into this claim, and this one would create it empty.
            text = f"the volume {claim} is missing, and this computer does not have its data"
            way_out = "Apply where the data is, or restore it; --no-data starts without it"
            if way_back:
                way_out = (
                    f"--no-data starts without it. To continue with its newest data in {newest}, first: {way_back}"
                )
            yield _note("", text, way_out, allowed=False)
        elif newest is not None and way_back:
            command = newest.restore_command(claim, facts.namespace, overwrite=True)
            text = f"the volume {claim} is a new one, and {kept}. To use that: {command}"
            yield Note("", "volumes", text, Weight.DATA)


def _forgotten_claims(change: _Change) -> Iterator[Note]:
    """Yield a note for each deleted claim of the namespace whose data may belong in a new claim of another name.

    The record of a `--rename` is deleted with its project, so afterwards nothing links the two names.
    """
    facts, converted = change.facts, change.converted
    new = sorted(claim for claim in new_claims(converted, change.mounted.present) if not claim.startswith(COPY_PREFIX))
    unknown = [claim for claim in new if not _earlier_data(change, claim, None)]
    if change.mounted.services or not unknown:
        return
    known = {name for claim in new for name in (claim, *converted.spellings.get(claim, ()))}
    for found in whereabouts.locate_all(facts):
        if found.claim is None and found.newest and found.name not in known and not found.name.startswith(COPY_PREFIX):
            claim = unknown[0] if len(unknown) == 1 else "CLAIM"
            text = f"the project has had the volume {found.name}, whose newest data is in {found.newest}"
            command = found.newest.restore_command(claim, facts.namespace, overwrite=True)
            yield Note("", "volumes", f"{text}. If that belongs in {claim}, afterwards: {command}", Weight.DATA)


def _earlier_data(change: _Change, claim: str, copy: Copy | None) -> list[whereabouts.Copy]:
    """Return the places with a claim's earlier data, newest first, also under other names of the same Docker volume."""
    copied, source = change.mounted.copied, copy.source if copy is not None else None
    spellings = change.converted.spellings.get(claim, ())
    names = {claim, *(name for name in spellings if name not in change.mounted.claims)}
    names |= {name for name, known in copied.items() if known == source or (source and not known and name in spellings)}
    found = (each for name in sorted(names) for each in locate(change.facts, name).copies)
    # A claim's old source counts only if it is the source that would be copied now. A different one is not stale.
    return whereabouts.newest_first(
        each for each in found if each.place is not Place.SOURCE or copied[each.claim] in ("", source)
    )
