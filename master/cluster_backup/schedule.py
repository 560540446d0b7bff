"""Decides when the cluster is backed up, and by which master. Writes the status, and reports what is wrong with it."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta

from msgspec.structs import replace

from kybern import reasons
from kybern.api import resources
from kybern.api.helpers import schedules
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, VOLUME_HOLD
from kybern.api.records import record_json
from kybern.api.records.backups import backup_state, recovery, volume_backups
from kybern.api.records.backups.recovery import BACKUPS, Admitted, Status
from kybern.api.records.record_json import encode
from kybern.api.records.users.credentials import REVOCATIONS
from kybern.api.types import ConfigMap, Object, ServiceAccount, decode
from kybern.backups.errors import BackupError
from kybern.client.informer import Informer
from kybern.clock import is_from_the_future
from kybern.config.models import VolumeBackup
from kybern.config.rules.volume_backup import NEVER
from kybern.duration import format_age
from kybern.findings import CLUSTER, Finding, Next, Severity
from kybern.key import Key
from kybern.problems import problems
from master.cluster_backup import saving
from master.cluster_backup.parts import Parts

RETRY_INTERVAL = timedelta(minutes=10)
# The state names each claim's last backup, so it waits this long for the claims that are due with it.
MAX_WAIT_FOR_CLAIMS = timedelta(hours=1)
_OVERDUE = timedelta(hours=6)
_POLL_INTERVAL = 10.0
# Seconds that a master which is not fit for the work leaves it to the others.
_HEAD_START = 15.0
FAILED = reasons.CLUSTER_BACKUP_FAILED


def next_backup(status: Status, settings: VolumeBackup, created: datetime, now: datetime) -> datetime | None:
    """Return when the next backup of the cluster is due, or None for never.

    `created` is when the cluster was created. Pure.
    """
    if settings.schedule == NEVER:
        return None
    if (last := status.attempted) is None:
        first = next(schedules.due(settings.schedule, None, created), None)
        return now if is_from_the_future(created, now) else first
    # A clock was wrong, or nothing of the cluster is at the new destination.
    if last > now + RETRY_INTERVAL or (not status.error and status.destination != settings.destination):
        return now
    due = next(schedules.due(settings.schedule, None, last), None)
    return min(filter(None, (due, last + RETRY_INTERVAL))) if status.error or status.master else due


def backup_after_removal(status: Status, saved: Admitted, present: Admitted, now: datetime) -> datetime | None:
    """Return when a backup is due because the last one would bring a removed user or machine back. Pure."""
    if status.succeeded is None or not saved.lacks_removal(present):
        return None
    return min(status.attempted or now, now) + RETRY_INTERVAL if status.error else now


def claims_are_behind(claims: Iterable[Object], since: datetime) -> bool:
    """Whether any claim on the default schedule has had no backup attempt since the given time. Pure."""
    for claim in claims:
        values = claim.metadata.annotations
        last = volume_backups.last_backup(values)
        follows = volume_backups.SCHEDULE not in values and VOLUME_HOLD not in values
        if follows and not volume_backups.is_deleted_and_unused(claim) and last is not None and last.attempted < since:
            return True
    return False


def finding_of(status: Status, due: datetime | None, now: datetime) -> Finding | None:
    """Return a warning if the cluster's backup has failed, keeps restarting, is overdue or is incomplete. Pure."""
    age = format_age((now - status.succeeded).total_seconds()) if status.succeeded else ""
    good = f"The last good backup is {age} old" if age else "No backup has succeeded"
    if status.error:
        cause = f"The backup of the cluster's state has failed: {status.error}. {good}."
    elif status.starts > volume_backups.MAX_STARTS:
        cause = f"The backup of the cluster's state keeps being interrupted and starting over. {good}."
    elif due is not None and now > due + _OVERDUE:
        cause = f"The backup of the cluster's state is overdue. {good}."
    elif status.warnings:
        cause = f"The last backup of the cluster is incomplete: {'; '.join(status.warnings)}."
    else:
        return None
    return Finding(
        FAILED, cause, Next("Fix the error, and try again", "kybern backup run"), CLUSTER, severity=Severity.WARNING
    )


class ClusterBackups:
    """Runs the backups of the cluster's state: by the schedule, on request, and after a user or machine is removed.

    The first master to write the status does the backup. If that master dies, another master starts over.
    """

    def __init__(self, parts: Parts, users: Informer[ServiceAccount]) -> None:
        self._parts = parts
        self._users = users
        self._created: datetime | None = None

    async def step(self) -> float | None:
        """Back the cluster up if that is requested or due, and return the seconds until the next check."""
        parts, now = self._parts, self._parts.clock.now()
        record = parts.records.get(Key(recovery.NAMESPACE, BACKUPS))
        data = record.data if record is not None else {}
        status, request = recovery.status_of(data), data.get(recovery.REQUEST, "")
        due = await self._due(status, now)
        if urgent := self._due_after_removal(status, data, now):
            due = min(due or urgent, urgent)
        self._report(status, due, request)
        if status.master and status.master in await parts.other_masters():
            return _POLL_INTERVAL
        if request in ("", status.request):
            if due is None or due > now:
                return None if due is None else (due - now).total_seconds()
            may_wait = not (status.error or urgent) and now < due + MAX_WAIT_FOR_CLAIMS
            if may_wait and await self._claims_are_behind(due, now):
                return _POLL_INTERVAL
        if await parts.other_masters() and not await saving.is_fit(parts):
            await asyncio.sleep(_HEAD_START)
        begun = replace(status, master=parts.config.name, attempted=parts.clock.now(), starts=status.starts + 1)
        self._report(begun, due, request)
        await self._back_up(record, begun, request)
        return 0.0

    def _report(self, status: Status, due: datetime | None, request: str) -> None:
        """Report or clear the finding about the cluster's backups."""
        is_wanted = due is not None or request not in ("", status.request)
        if is_wanted and (finding := finding_of(status, due, self._parts.clock.now())) and not self._is_explained():
            problems().report(finding)
        else:
            problems().resolve(FAILED, CLUSTER)

    def _is_explained(self) -> bool:
        """Whether a finding about the destination or the password names the cause already."""
        known = backup_state.status_of(self._parts.data(backup_state.NAME))
        return known is not None and bool(known.problem or known.password_exposed or known.through_nodes)

    async def _due(self, status: Status, now: datetime) -> datetime | None:
        """Return when the next scheduled backup is due; None in a drill, during a restore, or without a destination."""
        parts = self._parts
        if parts.settings.current.drill or _awaits_images(parts):
            return None
        if self._created is None:
            system = decode(await parts.client.get(resources.NAMESPACES, recovery.NAMESPACE), Object)
            self._created = system.metadata.creation_timestamp or now
        settings = parts.settings.current.volume_backup
        return next_backup(status, settings, self._created, now) if settings.destination else None

    def _due_after_removal(self, status: Status, data: Mapping[str, str], now: datetime) -> datetime | None:
        settings = self._parts.settings.current
        if settings.drill or _awaits_images(self._parts) or not settings.volume_backup.destination:
            return None
        saved = record_json.decode(data.get(recovery.ADMITTED), Admitted) or Admitted()
        return backup_after_removal(status, saved, self._admitted(), now)

    def _admitted(self) -> Admitted:
        """Who has access, by the caches. Those are never ahead of the store, which a backup reads afterwards."""
        revocations = sorted(self._parts.data(REVOCATIONS).items())
        digest = hashlib.sha256(repr(revocations).encode()).hexdigest()[:16] if revocations else ""
        return Admitted(frozenset(user.uid for user in self._users.all() if not user.deleting), digest)

    async def _claims_are_behind(self, due: datetime, now: datetime) -> bool:
        """Whether the cluster's backup should wait for backups of claims that were due at the same time."""
        listed = await self._parts.client.list(PERSISTENT_VOLUME_CLAIMS)
        return due < now and claims_are_behind((decode(item, Object) for item in listed.items), due)

    async def _back_up(self, record: ConfigMap | None, status: Status, request: str) -> None:
        """Claim the backup for this master by writing the status, run the backup, and record its outcome."""
        parts = self._parts
        begun = {recovery.STATUS: encode(status)}
        if record is None:
            document = {"metadata": {"name": BACKUPS}, "data": begun}
            await parts.client.create(resources.CONFIG_MAPS, document, recovery.NAMESPACE)
        else:
            await parts.write(BACKUPS, begun, over=record)

        async def progress(step: str) -> None:
            """Publish the current step in the status of the cluster's backup."""
            await parts.write(BACKUPS, {recovery.STATUS: encode(replace(status, step=step))})

        destination = parts.settings.current.volume_backup.destination
        admitted, outcome = self._admitted(), dict[str, str]()
        try:
            if _awaits_images(parts):
                raise BackupError("the pushed images are not restored yet")  # noqa: TRY301
            backup, warnings = await saving.back_up(parts, progress)
        except BackupError as error:
            ended = replace(status, request=request, master="", step="", error=str(error), starts=0)
        else:
            ended = Status(request, "", "", status.attempted, "", status.attempted, backup.id, destination, warnings)
            outcome[recovery.ADMITTED] = encode(admitted)
        await parts.write(BACKUPS, {recovery.STATUS: encode(ended), **outcome})
        # The next step must not take this request for an open one.
        await parts.records.reached((await parts.read(BACKUPS)).revision)


def _awaits_images(parts: Parts) -> bool:
    """Whether this is a restored cluster whose pushed images are not back yet."""
    record = recovery.recovery_of(parts.data(recovery.RECOVERY))
    return record is not None and bool(record.master)
