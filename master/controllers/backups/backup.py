"""Backs up the claims of a pod, a Compose project or a StatefulSet, and checks that the backups outlive their node.

`Backups.run` is called when a claim's schedule is due, when a user asks, and during a move. It goes through these
steps:

1. It finds the claims whose files must agree with each other. They form a `Moment`, which is split into parties: groups
   of claims that share pods (`moments.py`).
2. It prepares the namespace's restic repository, and removes expired backups.
3. It has each party's node take restic snapshots. The parties wait for each other at a barrier, the `Meeting`.
4. It commits each snapshot by writing a mark: an empty snapshot that names it. Only then is it a backup. If the
   destination is a directory, other nodes first confirm as witnesses that they see the snapshot too.
5. It records the outcomes in the claims' annotations, and removes expired backups again.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import secrets
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any

import msgspec

from kybern.api.errors import StatusError
from kybern.api.helpers.volume_binding import class_of
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, VOLUME_HOLD
from kybern.api.records import record_json
from kybern.api.records.backups import namespace_uids, volume_backups
from kybern.api.records.backups.volume_backups import LAST_BACKUP, UNFINISHED, Backup, LastBackup, Unfinished
from kybern.api.records.backups.volume_transfers import Directory, kept_annotations
from kybern.api.records.replication import Replication, of_volume
from kybern.api.types import Node, Pod
from kybern.backups import retention, schedule
from kybern.backups.destination import OWNER, Destination
from kybern.backups.errors import (
    BackupError,
    LockedError,
    NoRepositoryError,
    NoSpaceError,
    NotOwnerError,
    WrongPasswordError,
)
from kybern.backups.marks import MAX_NOTES_LENGTH, PARTIAL, Listing, Notes
from kybern.backups.repository import Repository
from kybern.backups.steps import Step
from kybern.client.controller import Controller
from kybern.client.events import WARNING
from kybern.client.fenced import LeadershipLostError
from kybern.config.models import VolumeBackup
from kybern.config.rules.volume_backup import is_directory
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.tasks import spawn, stop
from master.controllers.backups import moments, volume_location
from master.controllers.backups.agents import AskNode, ask_node
from master.controllers.backups.barrier import Meeting
from master.controllers.backups.caches import ClusterCaches
from master.controllers.backups.hooks import hooks_of, warnings_of, would_pause
from master.controllers.backups.moments import Moment, Party
from master.controllers.backups.repository import Destinations, OwnDestination
from master.controllers.backups.turns import NodeTurns
from master.controllers.util.volumes import Item

log = logging.getLogger(__name__)

_MAX_WITNESSES = 5
# The seconds to wait before each attempt to have other nodes confirm a repository, or (`_CACHE_DELAYS`) a new backup.
# An NFS client may deny for a minute that a file exists which another client has just created.
_WITNESS_DELAYS = (0.0, 2.0, 5.0)
_CACHE_DELAYS = (*_WITNESS_DELAYS, 20.0, 40.0)


def message_of(directory: Directory) -> pb.VolumeDirectory:
    """Convert a volume's directory to the protobuf message that is sent to its node."""
    return pb.VolumeDirectory(path=directory.path, identity=directory.identity)


@dataclass(frozen=True, slots=True)
class VolumeRepository:
    """A namespace's restic repository, with methods that have nodes work in it. Methods raise BackupError."""

    destination: Destination
    repository: Repository
    nodes: AskNode

    @property
    def location(self) -> str:
        """The repository's path or URL."""
        return self.repository.location

    async def listing_with(self, backup_id: str) -> Listing:
        """Return a listing of the repository. It may be a cached listing if that has the backup with this full id."""
        return await self.repository.listing_with(backup_id)

    async def ask(self, node: Node, step: Step.Step.ValueType, **fields: Any) -> pb.VolumeResponse:
        """Run a step on a node with this repository's key, and retry once after removing stale locks.

        This is the only place where a node that holds a volume gets a key.
        """
        request = pb.VolumeRequest(step=step, repository=await self.destination.node_access(self.repository), **fields)
        try:
            return await ask_node(self.nodes, node, request)
        except WrongPasswordError:
            self.repository.forget_key()
            raise
        except LockedError as error:
            await self.repository.break_dead_locks(error)
        return await ask_node(self.nodes, node, request)

    async def check_seen_by(self, node: Node) -> None:
        """Raise NoRepositoryError if the repository is in a directory, and the node does not find it there."""
        if is_directory(self.location):
            request = pb.VolumeRequest(step=Step.FIND, repository=pb.BackupRepository(location=self.location))
            await ask_node(self.nodes, node, request)


@dataclass(slots=True)
class _Run:
    """The state of the backups that are being made together, at one moment."""

    destination: OwnDestination
    repository: Repository
    listing: Listing
    began: datetime
    moment: Moment
    meeting: Meeting
    stopped: bool


class Backups:
    """Backs up the volumes of claims, and records each outcome on the claim.

    Methods raise BackupError, and StatusError when the API does not answer.
    """

    def __init__(self, controller: Controller, caches: ClusterCaches, ask: AskNode, destinations: Destinations) -> None:
        self.controller = controller
        self.caches = caches
        self.ask = ask
        self.destinations = destinations
        self._turns = NodeTurns(controller.clock)
        # The namespaces whose expired backups are left for maintenance to remove. This is lost at a restart, after
        # which the daily retention run finds them.
        self.untidy: set[str] = set()

    @property
    def settings(self) -> VolumeBackup:
        """The cluster's current `volume_backup` settings."""
        return self.controller.context.settings.current.volume_backup

    @property
    def _may_pause(self) -> bool:
        """Whether the cluster's setting allows pausing pods that have not asked for it."""
        return self.controller.context.settings.current.volume_backup_pause == "auto"

    async def repository(
        self, namespace: str, destination: str = "", secret: Mapping[str, bytes] | None = None
    ) -> VolumeRepository:
        """Open a namespace's repository at the cluster's own destination, or at another `destination`.

        `secret` holds the other destination's password and credentials.
        """
        opener = self.destinations
        opened = await (opener.open_other(destination, secret or {}) if destination else opener.open())
        return VolumeRepository(opened, opened.repository(namespace), self.ask)

    def uids_in(self, namespace: str) -> dict[str, Collection[str]]:
        """Return the UIDs of a namespace's claims, each with the ids of the backups that it keeps from expiring."""
        return volume_backups.kept_backups(self.caches.claims_in(namespace))

    def directory(self, claim: Item) -> Directory:
        """Return the node, path and identity of a claim's directory. Fail unless its volume is of a built-in class."""
        if (volume := self.caches.volume_of(claim)) is None:
            lost = "; delete the claim, and a restore creates it again" if claim.status.get("phase") == "Lost" else ""
            raise BackupError(f"claim {claim.name} has no volume{lost}")
        if (directory := volume_location.directory_of(volume)) is None:
            raise BackupError(f"volume {volume.name} is not of the provisioner kybern.io/local, the only one supported")
        return directory

    def replication(self, claim: Item) -> Replication | None:
        """Return the replication record of a claim's volume, or None if the volume is not replicated."""
        volume = self.caches.volume_of(claim)
        return of_volume(volume) if volume is not None else None

    def source(self, claim: Item) -> tuple[Directory, Node]:
        """Return a claim's directory and node for a backup. Fail if the node is not ready or the claim has no data."""
        directory = self.directory(claim)
        node = self.caches.nodes.get(Key("", directory.node))
        if node is None or not node.ready:
            raise BackupError(
                f"the volume is on node {directory.node}, which {'is gone' if node is None else 'is not ready'}"
            )
        if not directory.identity:
            raise BackupError(f"no pod has used claim {claim.name} yet, so it has no data")
        return directory, node

    async def run(
        self,
        claim: Item,
        *,
        init: bool = False,
        stopped: bool = False,
        along: Sequence[str] = (),
        scheduled: bool = False,
        tidy_later: bool = False,
    ) -> LastBackup:
        """Back up a claim together with the claims of its pods, its project and its StatefulSet, and those in `along`.

        The outcome is recorded on each claim, but only a failure of `claim` itself is raised.

        `stopped` means that the claim's pods are stopped for a move, so the backup fails if any file changes. With
        `tidy_later`, the backups that expire because of this one are left for maintenance to remove.
        """
        plan = partial(self._plan, claim, along, scheduled=scheduled)
        try:
            async with contextlib.AsyncExitStack() as turns:
                # A backup for a move does not wait for its turn on the node, because its pods are stopped meanwhile.
                for node in () if stopped else sorted({party.node.name for party in plan().parties}):
                    await turns.enter_async_context(self._turns.take(node))
                outcome = await self._back_up(claim, plan, init=init, stopped=stopped, tidy_later=tidy_later)
        except BackupError as error:
            if self.settings.destination:
                await self.record_failure(claim, error)
            if isinstance(error, NotOwnerError | WrongPasswordError):
                self.controller.queue.add(Key("", OWNER))
            raise
        await self._record_success(claim, outcome)
        return outcome

    async def _record_success(self, claim: Item, outcome: LastBackup) -> None:
        """Record a completed backup in the claim's annotation and in an event."""
        await self._record(claim, outcome)
        message = f"Backup {outcome.id[:8]} is in {outcome.destination}{outcome.pause_note}"
        self.controller.events.record(claim, "BackupSucceeded", message)

    async def record_start(self, claim: Item, request: str = "") -> None:
        """Record on a claim that a backup starts. `request` is the id of its request, or empty for a scheduled one.

        An interrupted backup records no outcome, so only this count shows that it keeps starting over.
        """
        earlier = volume_backups.unfinished_backup(claim.metadata.annotations, request)
        since, starts = (earlier.since, earlier.starts) if earlier else (self.controller.clock.now(), 0)
        if starts > volume_backups.MAX_STARTS:
            # The count stops here. Each write wakes the controller, which would then retry without its back-off.
            return
        try:
            await self._annotate(claim, {UNFINISHED: record_json.encode(Unfinished(since, starts + 1, request))})
        except LeadershipLostError:
            raise
        except StatusError as error:
            # A full store or a failing webhook must not keep the data from being saved.
            log.info("%s: the start of its backup cannot be recorded: %s", claim.key, error)

    async def record_failure(self, claim: Item, error: BackupError) -> None:
        """Record a failed backup in the claim's annotation and in an event. The last success stays on record."""
        now = self.controller.clock.now()
        last = volume_backups.last_backup(claim.metadata.annotations) or LastBackup(now)
        await self._record(claim, msgspec.structs.replace(last, attempted=now, error=str(error)))
        self.controller.events.record(claim, "BackupFailed", str(error), type=WARNING)

    async def _record(self, claim: Item, outcome: LastBackup) -> None:
        """Write a backup's outcome into the claim's annotation, and clear the count of unfinished starts."""
        await self._annotate(claim, {LAST_BACKUP: record_json.encode(outcome), UNFINISHED: None})

    async def _annotate(self, claim: Item, values: Mapping[str, str | None]) -> None:
        """Patch a claim's annotations. A value of None removes the annotation."""
        meta = {"uid": claim.uid, "annotations": values}
        await self.controller.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, {"metadata": meta}, claim.namespace)

    async def forget(self, namespace: str, before: Sequence[Backup], removed: Collection[str]) -> None:
        """Update the claims whose last backup was removed, so that each names its newest remaining backup."""
        for claim in self.caches.claims_in(namespace):
            last = volume_backups.last_backup(claim.metadata.annotations)
            if last is not None and last.id in removed:
                left = next((b for b in reversed(before) if b.claim_uid == claim.uid and b.id not in removed), None)
                outcome = _outcome_of(left, last.destination) if left else LastBackup(last.attempted)
                kept = {"attempted": last.attempted, "error": last.error, "destination": last.destination}
                await self._record(claim, msgspec.structs.replace(outcome, **kept))

    async def _back_up(
        self, claim: Item, plan: Callable[[], Moment], *, init: bool, stopped: bool, tidy_later: bool
    ) -> LastBackup:
        """Have the nodes take snapshots, check and commit them as backups, and apply retention."""
        began, settings, uids = self.controller.clock.now(), self.settings, self.uids_in(claim.namespace)
        destination = await self.destinations.open()
        repository = destination.repository(claim.namespace)
        _, node = self.source(claim)
        listing = await self._prepare(destination, repository, claim, node, init=init)
        # Retention also runs before the backup, because a backup to a full destination would fail first.
        with contextlib.suppress(BackupError):
            if retention.expired(listing.backups, retention.policy_of(settings), uids):
                listing = await destination.tidy(repository, listing, settings, uids)
        # A move backs up only its own claim. Otherwise the plan is made again, because pods may have come and gone
        # while the backup waited for its turn.
        alone = Moment("", [claim.name], [Party(self.source(claim)[1], [claim], [self._request(claim)])])
        moment = alone if stopped else plan()
        run = _Run(destination, repository, listing, began, moment, Meeting(p.name for p in moment.parties), stopped)
        try:
            outcome = await self._read_and_commit(run)
        except NoSpaceError as error:
            # The failed backup's data is pruned, or it would leave no room for the other namespaces either.
            with contextlib.suppress(BackupError):
                await destination.check_owner()
                await repository.remove(listing.leftovers)
            raise NoSpaceError(f"{error}; keep fewer backups, or make room with `kybern backup remove`") from error
        if tidy_later:
            if retention.expired(run.listing.backups, retention.policy_of(settings), uids):
                self.untidy.add(claim.namespace)
            return outcome
        try:
            await destination.tidy(repository, run.listing, settings, uids)
        except BackupError as error:
            warnings = (*outcome.warnings, f"old backups were not removed: {error}")
            return msgspec.structs.replace(outcome, warnings=warnings)
        return outcome

    async def _read_and_commit(self, run: _Run) -> LastBackup:
        """Back up all parties concurrently. Return the first claim's outcome, and record those of the others.

        If the first claim fails, the other backups are cancelled. Otherwise each of its retries would add a backup of
        the other claims, and retention would soon remove their older ones.
        """
        parties, outcomes = run.moment.parties, dict[str, LastBackup]()
        reads = {p: spawn(self._read(run, p), name="backup", expected=(Exception,)) for p in parties}
        over = spawn(run.meeting.over.wait(), name="end of a meeting of backups")
        try:
            await asyncio.wait([reads[parties[0]], over], return_when=asyncio.FIRST_COMPLETED)
            if reads[parties[0]].done():
                reads[parties[0]].result()
            await over
            # The parties that are done are committed first, so that their marks do not wait for a party that was too
            # slow.
            for party in sorted(parties, key=lambda party: not reads[party].done()):
                try:
                    await reads[party]
                    outcomes |= await self._commit(run, party)
                except BackupError as error:
                    if party is parties[0]:
                        raise
                    # The failure is recorded only on the party's first claim. Its other claims may be sound, and are
                    # backed up when they are due themselves.
                    run.moment.failures.append((party.claims[0], str(error)))
        finally:
            await stop(over, *reads.values(), expected=(Exception,))
        for claim, failure in run.moment.failures:
            with _unless_refused(claim):
                await self.record_failure(claim, BackupError(failure))
        return outcomes[parties[0].name]

    async def _read(self, run: _Run, party: Party) -> None:
        """Have a node take snapshots of a party's claims, in step with the other parties."""
        first, *others = party.requests
        meeting = run.moment.id if len(run.moment.parties) > 1 else ""

        async def exchange(answer: pb.MeetingPoint) -> pb.MeetingPoint:
            """Pass the barrier's latest answer to the node with the step MEET, and return where its backup waits."""
            request = pb.VolumeRequest(step=Step.MEET, meeting=meeting, directory=first.directory, point=answer)
            return (await ask_node(self.ask, party.node, request)).point

        async with run.meeting.attending(party.name, exchange if meeting else None):
            party.response = await VolumeRepository(run.destination, run.repository, self.ask).ask(
                party.node, Step.BACK_UP, directory=first.directory, claim=first.claim, tags=first.tags,
                hooks=party.hooks, others=others, meeting=meeting,
                read_all=run.stopped or not run.destination.maintenance_record(run.repository).sound,
            )  # fmt: skip
        if party.response.changed and run.stopped:
            raise BackupError("files in the volume still change although no pod has its claim")
        run.moment.failures += [(c, f"on node {party.node.name}: {a.missing}") for c, a in party.answers() if a.missing]

    async def _commit(self, run: _Run, party: Party) -> dict[str, LastBackup]:
        """Turn a party's snapshots into backups. Return the outcomes, and record all but that of the first claim."""
        outcomes, node, saved, moment = {}, party.node, party.saved(), run.moment
        first = saved[0][1]
        consistent = first.consistent if first.HasField("consistent") else None
        is_off = consistent is False and not self._may_pause and would_pause(party.pods, [c.name for c, _ in saved])
        common = warnings_of(first, party.hooks, pause_is_off=is_off) + moment.warnings_of(party, run.meeting.absences)
        # All snapshots are checked first, so that a failure is unlikely to leave only some of them marked.
        shared = [await self._is_shared(run.repository, node, answer.backups[0].id) for _, answer in saved]
        for claim, response in saved:
            snapshot, warnings = response.backups[0], [*common, *response.warnings]
            if response.same_disk:
                warnings.append(
                    f"the backup is on the same disk as the volume on node {node.name}, and is lost with it"
                )
            elif not all(shared):
                warnings.append(f"no other node is ready to confirm that the backup outlives node {node.name}")
            notes = msgspec.structs.replace(
                _notes(claim, warnings), consistent=consistent, moment=moment.id, apart=moment.apart_from(party),
                together=tuple(name for name in moment.saved() if name != claim.name),
            )  # fmt: skip
            backup, run.listing = await run.destination.commit(
                run.repository, run.listing, snapshot.id, run.began, tags=snapshot.tags, host=claim.name,
                path=snapshot.path, warnings=warnings, notes=notes,
            )  # fmt: skip
            # The exact time is recorded on the claim, because a mark's time has whole seconds only.
            outcomes[claim.name] = msgspec.structs.replace(
                _outcome_of(backup, run.destination.location), attempted=run.began, succeeded=run.began,
                pause_was_off=is_off, paused=math.ceil(first.paused * 100) / 100,
            )  # fmt: skip
        for claim, _ in saved[1:] if party is moment.parties[0] else saved:
            with _unless_refused(claim):
                await self._record_success(claim, outcomes[claim.name])
        return outcomes

    def _request(self, claim: Item) -> pb.VolumeRequest:
        """Return the fields of the step BACK_UP that describe one claim."""
        namespace = self.caches.namespaces.get(Key("", claim.namespace))
        tags = [
            f"uid={claim.uid}",
            *([f"{namespace_uids.TAG}={namespace.uid}"] if namespace is not None else []),
            f"storage={((claim.spec.get('resources') or {}).get('requests') or {}).get('storage', '')}",
            f"class={record.storage_class if (record := self.replication(claim)) else class_of(claim)}",
            f"modes={'+'.join(claim.spec.get('accessModes') or ())}",
            PARTIAL,
        ]
        return pb.VolumeRequest(directory=message_of(self.directory(claim)), claim=claim.name, tags=tags)

    def _plan(self, claim: Item, along: Sequence[str], *, scheduled: bool) -> Moment:
        """Return the claims that are read at one moment with a claim. Fail if that claim itself cannot be read."""
        claims = {
            other.name: other
            for other in self.caches.claims_in(claim.namespace)
            if (other.name in along or not schedule.is_left_out(other)) and self._has_data(other)
        } | {claim.name: claim}
        pods = {pod.uid: pod for one in claims.values() for pod in self.caches.pods_of(one.key) if pod.spec.node_name}
        sets = self.caches.sets_in(claim.namespace)
        names = moments.of_one_moment([claim.name, *along], claims.values(), pods.values(), sets)
        moment, nodes = Moment(secrets.token_hex(8) if len(names) > 1 else "", names), {}
        for member in (claims[name] for name in moments.batch(names, pods.values())):
            node = None
            try:
                _, node = self.source(member)
                self._hooks(self._pods([member], node), [member])
                nodes[member.name] = node
            except BackupError as error:
                if member is claim:
                    raise
                # If the claim's node is not ready, no failure is recorded, so the claim stays due and waits for the
                # node.
                moment.failures += [(member, str(error))] if node is not None else []
        for part in moments.split({name: node.name for name, node in nodes.items()}, pods.values()):
            members, node = [claims[name] for name in part], nodes[part[0]]
            if scheduled and not any(self._joins_backup(member, claim) for member in members):
                continue
            users, requests = self._pods(members, node), [self._request(member) for member in members]
            moment.parties.append(Party(node, members, requests, users, self._hooks(users, members)))
        return moment

    def _joins_backup(self, other: Item, claim: Item) -> bool:
        """Return whether the claim `other` is due soon enough to be read with a scheduled backup of `claim`."""
        settings = self.settings
        return schedule.joins_backup(other, claim, settings.schedule, settings.destination, self.controller.clock.now())

    def _has_data(self, claim: Item) -> bool:
        """Return whether a claim has a directory that a backup may read.

        A volume with a hold is waiting for a restore or move. A directory has no identity until a pod has used it.
        """
        volume = self.caches.volume_of(claim)
        if volume is None or VOLUME_HOLD in volume.metadata.annotations:
            return False
        directory = volume_location.directory_of(volume)
        return directory is not None and bool(directory.identity)

    def _pods(self, claims: Sequence[Item], node: Node) -> list[Pod]:
        """Return the pods on a node that use any of these claims."""
        pods = (pod for claim in claims for pod in self.caches.pods_of(claim.key) if pod.spec.node_name == node.name)
        return list({pod.uid: pod for pod in pods}.values())

    def _hooks(self, pods: Sequence[Pod], claims: Sequence[Item]) -> list[pb.BackupHook]:
        """Return the pods' hooks and pauses for a backup of these claims."""
        names, automatic = [claim.name for claim in claims], self._may_pause
        return [hook for pod in pods for hook in hooks_of(pod, *names, automatic=automatic)]

    async def prepare(self, claim: Item, node: Node) -> None:
        """Get a claim's repository ready, and check in advance that the claim can be backed up on this node."""
        destination = await self.destinations.open()
        await self._prepare(destination, destination.repository(claim.namespace), claim, node, init=False)

    async def _prepare(
        self, destination: OwnDestination, repository: Repository, claim: Item, node: Node, *, init: bool
    ) -> Listing:
        """Get a repository ready for a backup, check that other nodes see it, and return its listing."""
        earlier = (volume_backups.last_backup(c.metadata.annotations) for c in self.caches.claims_in(claim.namespace))
        expected = any(last is not None and last.id and last.destination == destination.location for last in earlier)
        try:
            listing = await destination.prepare(repository, init=init, expected=expected)
        except NoRepositoryError as error:
            raise BackupError(
                f"{error}, which had backups; is it mounted there? To start an empty one: "
                f"kybern backup volume run {claim.name} -n {claim.namespace} --init"
            ) from error
        await self._is_shared(repository, node, "")
        return listing

    async def _is_shared(self, repository: Repository, writer: Node, backup: str) -> bool:
        """Confirm that a node other than the writer sees the repository, or a backup in it.

        Returns False if no other node answers, and raises BackupError if the other machines do not see it.
        """
        if not is_directory(repository.location):
            return True
        others = (node for node in self.caches.nodes.all() if node.ready and node.name != writer.name)
        witnesses = sorted(others, key=lambda node: node.name)[:_MAX_WITNESSES]
        denying: list[str] = []
        for delay in _CACHE_DELAYS if backup else _WITNESS_DELAYS:
            await asyncio.sleep(delay)
            # The master must see the snapshot too, because a mark that it writes counts only in the same repository as
            # the snapshot.
            denying = ["the master"] if backup and not await repository.has(backup) else []
            for node in [] if denying else witnesses:
                if seen := await self.destinations.routes.sees(node, repository.location, backup):
                    return True
                denying += [node.name] if seen is False else []
            if not denying:
                return False
        raise BackupError(
            f"what node {writer.name} writes to {repository.location} is not there on {', '.join(denying)}, so it "
            "would be lost with the node; mount the same share there on every machine, or use a bucket"
        )


@contextlib.contextmanager
def _unless_refused(claim: Item) -> Iterator[None]:
    """Log and ignore the API's refusal of a write to one claim, which must not cost another claim its backup."""
    try:
        yield
    except StatusError as error:
        if isinstance(error, LeadershipLostError) or error.code >= 500:
            raise
        log.info("%s: the outcome of its backup cannot be recorded: %s", claim.key, error)


def _outcome_of(backup: Backup, destination: str) -> LastBackup:
    """Return the record of a claim whose last attempt has made this backup."""
    return LastBackup(
        backup.time, "", backup.time, backup.id, destination, backup.warnings, backup.consistent, backup.moment,
        apart=backup.apart,
    )  # fmt: skip


def _notes(claim: Item, warnings: list[str]) -> Notes:
    """Return the claim's labels and annotations to store with its backup.

    If they are too large, add a warning instead.
    """
    kept = kept_annotations(claim.metadata.annotations)
    notes = Notes(labels=dict(claim.metadata.labels), annotations=kept)
    if len(notes.packed()) <= MAX_NOTES_LENGTH:
        return notes
    warnings.append("the claim's labels and annotations are too large, and are not in the backup")
    return Notes()
