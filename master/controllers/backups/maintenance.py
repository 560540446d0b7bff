"""Maintains the backup destination and its repositories: ownership, keys, retention and integrity checks.

The destination holds one restic repository for each namespace. Every ten minutes, a survey checks that the destination
is usable and that this cluster owns it, and queues its repositories. `worker.py` then runs the tasks that are due for
each repository, and those that users request:

- `rekey` gives the repository keys for the current password.
- `tidy` is the daily retention run, which removes expired backups.
- `sample` reads the next share of the data back. `check` and `repair` run only on request, and read all of it. `repair`
  also takes damaged data out of restic's index.
- `count` adds a day to the age of a deleted namespace's backups, which expire after `leftover_days`.

The ConfigMap `backup-state` holds the survey's result, the requests, and a `MaintenanceRecord` for each repository.
Nothing expires while the purge gate is closed, as it is after a restore of the store (`gate.py`).
"""

from __future__ import annotations

import contextlib
import dataclasses
import logging
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Literal

import msgspec

from kybern import struct
from kybern.api.records.ages import aged
from kybern.api.records.backups import backup_state
from kybern.api.records.backups.backup_state import (
    EMPTIED,
    REPOSITORY,
    REQUEST,
    RESULT,
    STATUS,
    DeletedClaims,
    Emptied,
    MaintenanceRecord,
    Orphaned,
    Request,
    Result,
    Status,
)
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.record_json import decode, encode
from kybern.api.types import ConfigMap
from kybern.backups import retention, schedule
from kybern.backups.destination import CLUSTER, OWNER
from kybern.backups.errors import BackupError, NoRepositoryError, NotOwnerError, WrongPasswordError
from kybern.backups.keys import SYSTEM
from kybern.backups.marks import Listing
from kybern.backups.repository import Repository
from kybern.client.informer import Informer
from kybern.clock import is_from_the_future
from kybern.config.models import KEEP_LEFTOVERS, VolumeBackup
from kybern.config.retention import LEFTOVER_DAYS
from kybern.key import Key
from master.controllers.backups import leftovers
from master.controllers.backups.backup import Backups
from master.controllers.backups.cancellation import run_unless
from master.controllers.backups.repository import OwnDestination
from master.request_gate import REPLAYED, is_replayed

log = logging.getLogger(__name__)

Task = Literal["rekey", "tidy", "sample", "check", "repair", "count"]

_SURVEY_INTERVAL = 600.0
_SURVEY_RETRY_INTERVAL = 60.0
# The seconds between two checks while a shorter retention waits for a user's confirmation. That confirmation changes no
# setting, so nothing else would wake the controller.
_CONFIRMATION_INTERVAL = 15.0
# Downloads cost money, and some providers allow a tenth of the stored amount in a day. Weekly checks read all data in
# a quarter of a year.
_SHARES = 13
# The interval of retention runs and of checks that are repeated, and the lifetime of a request's result.
_DAY = timedelta(days=1)
_replace = msgspec.structs.replace


def due_times(
    name: str,
    record: MaintenanceRecord,
    keys: str,
    settings: VolumeBackup,
    now: datetime,
    *,
    is_orphaned: bool = False,
    expires_orphans: bool = False,
) -> dict[Task, datetime]:
    """Return the time at which each maintenance task is next due for a repository. Pure.

    A repository is orphaned while its namespace does not exist. It gets no new backups, so it needs no daily retention
    run. With `expires_orphans`, the days since the namespace's deletion are counted, so that its backups expire.
    """
    due: dict[Task, datetime | None] = {"rekey": now if record.keys != keys else None}
    # The code that backs up the cluster's state and images applies retention to those repositories itself.
    if not name.startswith("_"):
        is_current = record.policy == _policy(settings) and is_orphaned == (record.orphaned is not None)
        if record.tidied is None or is_from_the_future(record.tidied, now) or not is_current:
            due["tidy"] = now
        elif not is_orphaned:
            due["tidy"] = record.tidied + _DAY
        elif (left := record.orphaned) is not None:
            if left.age is not None:
                # If expiry has been switched off, the task runs at once to drop the counted age.
                due["count"] = left.age.next_count(now) if expires_orphans else now
            elif expires_orphans and _can_expire(left):
                due["count"] = now
    due["sample"] = _next_sample(record, settings.check_schedule, now)
    # After a failure, every task waits for the retry.
    retry_at = record.failed + schedule.RETRY_INTERVAL if record.failed and record.failed <= now else None
    return {task: max(when, retry_at or when) for task, when in due.items() if when is not None}


def _next_sample(record: MaintenanceRecord, check_schedule: str, now: datetime) -> datetime | None:
    """Return when a share of a repository's data is next read back, or None if that could tell nothing."""
    # A sound share does not disprove the damage that is known.
    if record.damage or (record.sound and record.orphaned is not None and record.orphaned.backups == 0):
        return None
    last = record.checked or record.since
    if (due := now if is_from_the_future(last, now) else schedule.next_time(check_schedule, last)) is None:
        return None
    if record.broken:
        due = min(due, last + _DAY)
    # A check that keeps failing midway would download the same data again every few minutes.
    began = record.check_began
    return max(due, began + _DAY) if began is not None and last < began <= now else due


def _awaits_check(record: MaintenanceRecord, check_schedule: str, now: datetime) -> bool:
    """Return whether the record's error is that of a check which has begun to read, and another one is scheduled."""
    is_cut_short = record.check_began is not None and record.check_began != record.checked
    return is_cut_short and record.error.startswith("check: ") and _next_sample(record, check_schedule, now) is not None


def _can_expire(left: Orphaned) -> bool:
    """Return whether a deleted namespace has backups that may expire, which they do only if all are this cluster's."""
    return bool(left.backups) and not left.foreign


def _damage_message(name: str, record: MaintenanceRecord) -> str:
    """Return a message that describes a repository's damage and the commands that deal with it."""
    if record.damage:
        return f"{record.damage}. New backups may be damaged too, until you run `{backup_state.repair_command(name)}`"
    named = ", ".join(f"{backup} ({claim})" for backup, claim in record.broken.items())
    return (
        f"new backups are sound, but these lack data: {named}. Run `kybern backup run`, which may mend them, and check "
        f"again. If they are still named: `kybern backup remove {' '.join(record.broken)}`"
    )


def _policy(settings: VolumeBackup) -> str:
    """Return the retention policy as a string, which is stored to detect a change of the policy."""
    return "/".join(map(str, retention.policy_of(settings).values()))


def _keys(destination: OwnDestination) -> str:
    """Return a string that identifies the keys which the repositories should have.

    A repository that is reached through nodes gets only the nodes' key. It gets the user's key once a master reaches
    the repository directly.
    """
    return destination.password.fingerprint + ("" if destination.local else "/nodes")


@dataclasses.dataclass(frozen=True, slots=True)
class _Survey:
    """The findings of a survey of the destination. All fields are empty unless this cluster owns the destination."""

    location: str = ""
    repositories: frozenset[str] = frozenset()
    # The result of `_keys`.
    keys: str = ""


class Maintenance:
    """Runs the scheduled and the requested maintenance of backup repositories, and records the results.

    The caller runs one operation at a time for each repository. Methods raise StatusError.
    """

    def __init__(self, backups: Backups, state: Informer[ConfigMap]) -> None:
        self._backups = backups
        self._destinations = backups.destinations
        self._controller = backups.controller
        self._state = state
        self._surveyed = _Survey()
        # The repositories in the ownership record. Any other repository in the directory may be somebody else's.
        self._registered: frozenset[str] = frozenset()
        # The maintenance records that were last written, and the ids of the requests that were answered. The informer's
        # cache may not show these writes yet.
        self._records: dict[str, MaintenanceRecord] = {}
        self._answered: set[str] = set()
        # The names in the record `EMPTIED`, as of the last survey.
        self._emptied: frozenset[str] = frozenset()

    @property
    def _data(self) -> Mapping[str, str]:
        """The cached data of the ConfigMap `backup-state`."""
        stored = self._state.get(Key(SYSTEM, backup_state.NAME))
        return stored.data if stored is not None else {}

    @property
    def _settings(self) -> VolumeBackup:
        """The settings, with the retention that is in force."""
        policy = self._destinations.gate.retention.backup_policy
        return struct.replace(self._backups.settings, **{f"keep_{period}": count for period, count in policy.items()})

    @property
    def _leftover_days(self) -> float:
        return self._destinations.gate.retention.in_force(LEFTOVER_DAYS)

    async def survey(self) -> float | None:
        """Check that the destination is usable and owned, record its status, and queue its repositories.

        Returns the seconds until the next survey, or None if no destination is set.
        """
        settings, now = self._backups.settings, self._controller.clock.now()
        self._surveyed = _Survey()
        if not settings.destination:
            if STATUS in self._data:
                await self._destinations.note({STATUS: None})
            return None
        data = await self._destinations.state()
        before = backup_state.status_of(data)
        same = before is not None and (before.destination, before.schedule) == (settings.destination, settings.schedule)
        status = Status(settings.destination, settings.schedule, min(before.since, now) if before and same else now)
        status = _replace(status, credentials_secret=settings.credentials_secret)
        try:
            status = await self._inspect_destination(status)
        except WrongPasswordError as error:
            status = _replace(status, problem="Password", message=str(error))
        except BackupError as error:
            not_ours = "Drill" if self._controller.context.settings.current.drill else "NotOwner"
            problem = not_ours if isinstance(error, NotOwnerError) else "Unusable"
            status = _replace(status, problem=problem, message=str(error))
        changes: dict[str, str | None] = {STATUS: encode(status)} if status != before else {}
        results = backup_state.records(data, RESULT, Result)
        changes |= {RESULT + name: None for name, result in results.items() if abs(now - result.time) > _DAY}
        for name, record in backup_state.records(data, REPOSITORY, MaintenanceRecord).items():
            if record.destination != settings.destination:
                changes[REPOSITORY + name] = None
        if changes := changes | self._fold_emptied(data):
            await self._destinations.note(changes)
        for name in self._surveyed.repositories - {OWNER}:
            self._controller.queue.add(Key("", name))
        return _SURVEY_RETRY_INTERVAL if status.problem else _SURVEY_INTERVAL

    def _fold_emptied(self, data: Mapping[str, str]) -> dict[str, str | None]:
        """Return the changes to `backup-state` that replace empty repositories' records with one list of names."""
        survey = self._surveyed
        if not survey.location:
            return {}
        # This master's own records may be newer than `data`.
        stored = backup_state.records(data, REPOSITORY, MaintenanceRecord)
        records = stored | {name: self._records[name] for name in stored.keys() & self._records.keys()}
        before, existing = decode(data.get(EMPTIED), Emptied), self._existing_namespaces()
        emptied = leftovers.find_emptied(before, records, survey.repositories - existing, survey.location, survey.keys)
        self._emptied = frozenset(emptied.names)
        changes: dict[str, str | None] = {REPOSITORY + name: None for name in self._emptied & records.keys()}
        if emptied != before and (emptied.names or EMPTIED in data):
            changes[EMPTIED] = encode(emptied) if emptied.names else None
        return changes

    def _existing_namespaces(self) -> set[str]:
        caches = self._backups.caches
        return {namespace.name for namespace in caches.namespaces.all()} | {c.namespace for c in caches.claims.all()}

    async def _inspect_destination(self, status: Status) -> Status:
        """Open the destination, verify ownership and list the repositories. Return the updated status."""
        destination = await self._destinations.open()
        ownership = await destination.check_owner()
        names = {
            *await destination.names(ownership),
            *await self._destinations.namespaces_backed_up(status.destination),
        }
        private = destination.password.private
        if not private and CLUSTER in names and destination.local:
            # The repository `CLUSTER` only ever gets a key for a password that no node has seen. A password that opens
            # it is therefore private.
            with contextlib.suppress(BackupError):
                if private := await destination.repository(CLUSTER).has_current_key():
                    await self._destinations.note({backup_state.PRIVATE: destination.password.fingerprint})
        if not destination.local:
            names = {name for name in names if not destination.repository(name).secret}
        self._surveyed = _Survey(destination.location, frozenset(names), _keys(destination))
        self._registered = ownership.repositories
        destination.check_not_held()
        return _replace(status, password_exposed=not private, through_nodes=not destination.local)

    def _record(self, name: str, location: str) -> MaintenanceRecord:
        """Return a repository's maintenance record, or a new record if there is none for this destination."""
        record = self._records.get(name) or decode(self._data.get(REPOSITORY + name), MaintenanceRecord)
        if record is None or record.destination != location:
            now = self._controller.clock.now()
            record = MaintenanceRecord(location, now)
            if name in self._emptied and location == self._surveyed.location:
                record = self._idle_record(location, now, Orphaned(now, 0))
            self._records[name] = record
        return record

    def _idle_record(self, location: str, now: datetime, orphaned: Orphaned | None) -> MaintenanceRecord:
        """Return the record of a repository that needs neither a new key nor a retention run."""
        return MaintenanceRecord(location, now, self._surveyed.keys, now, _policy(self._settings), orphaned=orphaned)

    def _due_times(self, name: str) -> dict[Task, datetime]:
        """Return when each maintenance task is due for a repository that a backup or the last survey has found."""
        if name in self._backups.untidy:
            return {"tidy": self._controller.clock.now()}
        survey, settings = self._surveyed, self._settings
        if name not in survey.repositories or survey.location != settings.destination:
            return {}
        record, now = self._record(name, survey.location), self._controller.clock.now()
        return due_times(
            name,
            record,
            survey.keys,
            settings,
            now,
            is_orphaned=self._is_orphaned(name),
            expires_orphans=self._leftover_days < KEEP_LEFTOVERS,
        )

    def _is_orphaned(self, name: str) -> bool:
        """Return whether a repository is for a namespace that does not exist."""
        caches = self._backups.caches
        return not name.startswith("_") and caches.namespaces.get(Key("", name)) is None and not caches.claims_in(name)

    def _orphaned(self, name: str, record: MaintenanceRecord, backups: Sequence[Backup] | None) -> Orphaned | None:
        """Return the record of what a namespace has left behind, or None if the namespace exists."""
        if not self._is_orphaned(name):
            return None
        now = self._controller.clock.now()
        since = min(record.orphaned.since, now) if record.orphaned is not None else now
        if backups is None:
            return Orphaned(since)
        newest = max(backups, key=lambda backup: backup.order).id if backups else ""
        left = Orphaned(since, len(backups), not all(backup.own for backup in backups), newest)
        if record.orphaned is not None and record.orphaned.newest == newest and _can_expire(left):
            return _replace(left, age=record.orphaned.age)
        return left

    async def _count_day(self, name: str) -> None:
        """Count another day for a deleted namespace's backups, and schedule a retention run once they have expired."""
        record, limit = self._record(name, self._backups.settings.destination), self._leftover_days
        if (left := record.orphaned) is not None:
            age = aged(left.age, self._controller.clock.now()) if limit < KEEP_LEFTOVERS else None
            # Clearing `tidied` makes a retention run due.
            tidied = None if age is not None and age.days >= limit else record.tidied
            await self._write(name, _replace(record, orphaned=_replace(left, age=age), tidied=tidied))

    async def _has_expired(self, name: str, record: MaintenanceRecord, backups: Sequence[Backup]) -> bool:
        """Return whether the backups of a deleted namespace have been left over for long enough to be removed now."""

        def is_due() -> bool:
            left = self._orphaned(name, record, backups)
            return left is not None and left.age is not None and left.age.days >= self._leftover_days

        # `is_due` is asked again after the gate. While that waits for the nodes, the namespace may come back, or a
        # longer retention may become known.
        return record.sound and is_due() and await self._destinations.gate.is_open() and is_due()

    async def _expire_deleted_claims(
        self,
        destination: OwnDestination,
        repository: Repository,
        record: MaintenanceRecord,
        listing: Listing,
        now: datetime,
    ) -> DeletedClaims | None:
        """Count a day for a namespace's deleted claims, remove the backups that are due, and return the new count."""

        def claims() -> dict[str, str]:
            return {claim.uid: claim.name for claim in self._backups.caches.claims_in(repository.name)}

        def deleted() -> dict[str, list[Backup]]:
            """Return, by deleted claim, the backups that are not part of an existing claim's history."""
            lineage = self._backups.caches.lineage(repository.name)
            kept = leftovers.history_of_living(listing.backups, claims(), lineage, retention.policy_of(self._settings))
            kept.update(*self._backups.uids_in(repository.name).values())
            return leftovers.of_deleted_claims(listing.backups, claims(), kept)

        def due() -> list[Backup]:
            groups = (group for key, group in deleted().items() if days.get(key, 0) >= self._leftover_days)
            return [backup for group in groups for backup in group]

        if self._leftover_days == KEEP_LEFTOVERS or self._is_orphaned(repository.name):
            return None
        count = leftovers.count_days(record.deleted_claims, list(deleted()), now)
        days = count.days if count is not None else {}
        # `due` is asked again after the gate, because a longer retention may become known while that waits for the
        # nodes.
        if record.sound and due() and await self._destinations.gate.is_open() and (backups := due()):
            await destination.check_owner()
            await repository.remove(listing.snapshots_of(backups))
            log.info("removed %d backups of deleted claims of the namespace %s", len(backups), repository.name)
            removed = {backup.short_id for backup in backups}
            listing = dataclasses.replace(listing, backups=[b for b in listing.backups if b.short_id not in removed])
            count = leftovers.count_days(count, list(deleted()), now)
        spared = {key for key, group in deleted().items() if not group}
        return count and _replace(count, spared=tuple(key for key in count.days if key in spared))

    def due_in(self, name: str) -> float | None:
        """Return the seconds until a repository's next maintenance task: 0 or less if due, None if there is none."""
        due = min(self._due_times(name).values(), default=None)
        if due is None:
            return None
        seconds = (due - self._controller.clock.now()).total_seconds()
        return min(seconds, _CONFIRMATION_INTERVAL) if self._destinations.gate.retention.waiting else seconds

    async def run_due_task(self, name: str) -> None:
        """Run the first maintenance task that is due for a repository. A failure is recorded and not raised."""
        due, now = self._due_times(name), self._controller.clock.now()
        task = next((task for task, when in due.items() if when <= now), None)
        if task == "count":
            await self._count_day(name)
        elif task is not None:
            with contextlib.suppress(BackupError):
                await self._run_and_record(name, task)

    async def _run_and_record(self, name: str, task: Task) -> str:
        """Run a maintenance task, record its outcome, and return a message for the user."""
        settings, now = self._backups.settings, self._controller.clock.now()
        record = _replace(self._record(name, settings.destination), failed=None)
        # A check whose downloads fail waits a day, in which the success of another task must not hide that.
        if task in ("sample", "check", "repair") or not _awaits_check(record, settings.check_schedule, now):
            record = _replace(record, error="")
        if task == "tidy":
            self._backups.untidy.discard(name)
        try:
            destination = await self._destinations.open()
            repository = destination.repository(name)
            # A check only reads, so it does not require ownership.
            if task not in ("sample", "check"):
                await destination.check_owner()
            async with repository.turn:
                done = await self._run_task(task, destination, repository, record)
        except BackupError as error:
            foreign = isinstance(error, WrongPasswordError) and name not in (OWNER, *self._registered)
            absent = isinstance(error, NoRepositoryError) and not await self._is_expected(name)
            if not foreign and not absent:
                # A failed repair is not recorded, because no retry would ever clear the error.
                if task != "repair":
                    text = f"{'check' if task == 'sample' else task}: {error}"
                    await self._write(name, _replace(self._record(name, record.destination), failed=now, error=text))
                raise
            # The repository is somebody else's or does not exist, so it needs no maintenance.
            await self._write(name, self._idle_record(record.destination, now, self._orphaned(name, record, None)))
            if foreign:
                raise
            return "there is no such repository"
        await self._write(name, done)
        if task in ("check", "repair") and not done.sound:
            raise BackupError(_damage_message(name, done))
        return {"rekey": "has the current password", "tidy": "is tidy"}.get(task, "all data can be read")

    async def _is_expected(self, name: str) -> bool:
        """Return whether a repository should exist.

        If no claim has a backup there, it may have been removed on purpose.
        """
        location = self._backups.settings.destination
        return name.startswith("_") or name in await self._destinations.namespaces_backed_up(location)

    async def _run_task(
        self, task: Task, destination: OwnDestination, repository: Repository, record: MaintenanceRecord
    ) -> MaintenanceRecord:
        """Carry out one maintenance task on an open repository, and return the updated maintenance record."""
        settings, now = self._backups.settings, self._controller.clock.now()
        if task == "rekey":
            if repository.secret and not destination.password.private:
                raise BackupError("it does not get a password that nodes may have seen")
            await repository.rekey()
            self._surveyed = dataclasses.replace(self._surveyed, keys=_keys(destination))
            return _replace(record, keys=_keys(destination))
        # Listing first keeps a check from mistaking an unreachable destination for a damaged one.
        listing = await repository.listing()
        if task == "tidy":
            left = await destination.tidy(repository, listing, settings, self._backups.uids_in(repository.name))
            backups = left.backups
            if await self._has_expired(repository.name, record, backups):
                await destination.check_owner()
                await repository.remove(left.snapshots_of(backups))
                log.info("removed the %d backups of the deleted namespace %s", len(backups), repository.name)
                backups = []
            orphaned = self._orphaned(repository.name, record, backups)
            deleted = await self._expire_deleted_claims(destination, repository, record, left, now)
            record = _replace(record, orphaned=orphaned, deleted_claims=deleted)
            return _replace(record, tidied=now, policy=_policy(self._settings))
        if record.orphaned is not None:
            record = _replace(record, orphaned=self._orphaned(repository.name, record, listing.backups))
        record = _replace(record, check_began=now)
        await self._write(repository.name, record)
        share = f"{record.shares_read % _SHARES + 1}/{_SHARES}" if task == "sample" else ""
        damage, lacking = await repository.check(repair=task == "repair", share=share)
        record = _replace(record, shares_read=record.shares_read + 1) if share else record
        # Only a repair can tell lost data from a lost index, so a check marks no further backups as broken.
        if task != "repair" and not record.broken.keys() >= set(lacking):
            damage = "data is missing"
        if damage:
            return _replace(record, checked=now, damage=damage)
        claims = {backup.short_id: backup.claim for backup in listing.backups}
        return _replace(record, checked=now, damage="", broken={one: claims.get(one, "") for one in lacking})

    async def _write(self, name: str, record: MaintenanceRecord) -> None:
        """Save a repository's maintenance record in the ConfigMap `backup-state`."""
        await self._destinations.note({REPOSITORY + name: encode(record)})
        self._records[name] = record

    def request_for(self, name: str) -> tuple[str, Request] | None:
        """Return the id and the content of an unanswered maintenance request for a repository, or None."""
        requests = backup_state.records(self._data, REQUEST, Request)
        self._answered &= requests.keys()
        waiting = ((key, r) for key, r in requests.items() if r.repository == name and key not in self._answered)
        return next(waiting, None)

    async def answer(self, key: str, request: Request) -> None:
        """Carry out a maintenance request, and replace it with its result in the ConfigMap.

        The work is cancelled if the request is withdrawn.
        """
        try:
            message = await run_unless(
                self._state, lambda: REQUEST + key not in self._data, self._perform(key, request)
            )
        except BackupError as error:
            result = Result(self._controller.clock.now(), str(error), failed=True)
        else:
            if message is None:
                return
            result = Result(self._controller.clock.now(), message)
        await self._destinations.note({REQUEST + key: None, RESULT + key: encode(result)})
        self._answered.add(key)

    async def _perform(self, key: str, request: Request) -> str:
        """Carry out the action of a request, and return a message for the user."""
        if await is_replayed(self._controller.client, request, self._data.get(backup_state.REVISION + key)):
            raise BackupError(f"{REPLAYED}. Repeat the command if it is still wanted")
        if request.action != "remove" and request.action != "take-over":  # noqa: PLR1714 - this form narrows the type
            return await self._run_and_record(request.repository, request.action)
        destination = await self._destinations.open()
        if request.action == "take-over":
            former = await destination.take_over()
            stops = f"; cluster {former} stops writing there" if former not in ("", destination.cluster) else ""
            return f"this cluster ({destination.cluster}) owns {destination.location}{stops}"
        if request.repository == OWNER:
            raise BackupError(f"{OWNER} holds no backups")
        repository = destination.repository(request.repository)
        await destination.check_owner()
        record, later = self._record(repository.name, destination.location), ""
        async with repository.turn:
            listing = await repository.listing()
            gone = [backup for backup in listing.backups if backup.id in request.backups]
            try:
                await repository.remove([*listing.snapshots_of(gone), *listing.leftovers])
            except BackupError:
                if record.sound or any(backup.id in request.backups for backup in await repository.backups()):
                    raise
                later = "; no room is freed while others are damaged"
        if record.orphaned is not None:
            # The next retention run is made due, because it counts the backups that are left.
            record = _replace(record, tidied=None)
            await self._write(repository.name, record)
        if record.broken:
            left = {backup.short_id for backup in listing.backups if backup.id not in request.backups}
            broken = {one: claim for one, claim in record.broken.items() if one in left}
            await self._write(repository.name, _replace(record, broken=broken))
        await self._backups.forget(repository.name, listing.backups, request.backups)
        return f"removed {len(gone)} of {len(listing.backups)} backups{later}"
