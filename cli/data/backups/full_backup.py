"""Backs up every claim, and then the pushed images and the cluster's state, for `kybern backup run`.

The masters do the work. This module writes a request on each claim and one into the ConfigMap for the cluster's backup,
waits for the results, and reports them.
"""

from __future__ import annotations

import asyncio
import secrets

from cli.data.volumes.volume_requests import QueuedError, VolumeRequests
from cli.shared import reporting
from cli.shared.reporting import Report
from cli.shared.requests import ApiUnavailableError, Requests, read_record, watched_record, write_record
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
)
from kybern.api.records.backups import drills, recovery, volume_backups
from kybern.api.records.backups.recovery import BACKUPS, Status
from kybern.api.types import Pod, decode
from kybern.backups.coverage import why_skipped
from kybern.bootstrap import settings_editor
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError

# Seconds for which the command waits while no master is working on the backup of the cluster's state.
_START_TIMEOUT = 90.0
# Seconds: how long a claim's backup may be queued behind an import, and how long the backup of the cluster's state
# waits for the claims' backups.
_MAX_QUEUED = 60.0
_MAX_STATE_DELAY = 120.0


async def back_up_everything(api: ObjectsClient, report: Report, warn: Report) -> list[str]:
    """Back up every claim and then the cluster's state and images. Return the names of the parts that have failed."""
    settings = (await settings_editor.read(api)).effective()
    if not (settings.get("volume_backup") or {}).get("destination"):
        raise UserError("backups have no destination", "kybern config set volume_backup.destination=/mnt/backup")
    if settings.get("drill"):
        raise UserError(drills.withheld("makes no backups"))
    listed = (await api.list(PERSISTENT_VOLUMES)).items
    volumes = {volume.name: volume for volume in (decode(item, StorageObject) for item in listed)}
    wanted: dict[str, list[str]] = {}
    for claim in (decode(item, StorageObject) for item in (await api.list(PERSISTENT_VOLUME_CLAIMS)).items):
        listed = (await api.list(resources.PODS, claim.namespace)).items if claim.deleting else []
        pods = [decode(item, Pod) for item in listed]
        if users := volume_backups.pods_using(claim, pods):
            text = f"the claim was deleted, and is removed as soon as pod {users[0].name} is replaced"
            warn(reporting.warning(text, str(claim.key)))
        if reason := why_skipped(claim, volumes.get(claim.spec.get("volumeName", "")), pods):
            report(f"{claim.key}: left out, because {reason}")
        elif reason is None:
            wanted.setdefault(claim.namespace, []).append(claim.name)
    # Namespaces are backed up concurrently. Each node queues its own backups, so no limit is needed here.
    tasks = [asyncio.create_task(_back_up_claims(api, *each, report, warn)) for each in wanted.items()]
    try:
        if tasks and (await asyncio.wait(tasks, timeout=_MAX_STATE_DELAY))[1]:
            report("cluster: some claims take longer, so the state is saved now, and again after them")
            await _back_up_cluster(api, report, warn)
        failed = [name for task in tasks for name in await task]
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    # The cluster's state is backed up last, so that it refers to the claims' backups that were just made.
    return failed + await _back_up_cluster(api, report, warn)


async def _back_up_claims(
    api: ObjectsClient, namespace: str, names: list[str], report: Report, warn: Report
) -> list[str]:
    """Back up a namespace's claims in turn, report each outcome, and return those that have failed."""
    requests = VolumeRequests(api, namespace, lambda line: report(f"{namespace}/{line}"), max_wait=_MAX_QUEUED)
    failed, moments = dict.fromkeys(names), set[str]()
    for name in names:
        try:
            result = await requests.back_up(name, moments)
        except (UserError, StatusError) as error:
            warn(f"{namespace}/{name}: {error}")
            if isinstance(error, QueuedError | ApiUnavailableError):
                break
            continue
        (warn if result.phase == "Failed" else report)(f"{namespace}/{name}: {result.message}")
        for warning in result.warnings:
            warn(reporting.warning(warning, f"{namespace}/{name}"))
        if result.phase == "Succeeded":
            del failed[name]
    return [f"{namespace}/{name}" for name in failed]


async def _back_up_cluster(api: ObjectsClient, report: Report, warn: Report) -> list[str]:
    """Have the masters back up the images and the state, report the outcome, and return what has failed."""
    now, request = asyncio.get_running_loop().time, secrets.token_hex(8)
    asked, active, told = {request}, now(), ""

    async def look() -> Status | None:
        nonlocal active, told
        data = await read_record(api, BACKUPS)
        # The ConfigMap holds only one request, which another command may overwrite. That later backup serves this
        # command too, so its result is accepted.
        asked.add(data.get(recovery.REQUEST, "none"))
        if (status := recovery.status_of(data)).request in asked:
            return status
        if status.master:
            active = now()
        if now() - active > _START_TIMEOUT:
            hint = "`kybern status` shows the masters; are they all upgraded?"
            raise UserError("no master takes up the backup of the cluster", hint)
        if status.step not in ("", told):
            told = status.step
            report(f"cluster: {told}")
        return None

    async def leave() -> None:
        # The request is not withdrawn on Ctrl-C, because other commands may be waiting for it.
        if (await read_record(api, BACKUPS)).get(recovery.REQUEST) in asked:
            warn("cluster: its backup continues; see `kybern requests`")

    submit = write_record(api, BACKUPS, {recovery.REQUEST: request})
    status = await Requests(api, warn).carry_out(submit, look, leave, watched_record(api, BACKUPS))
    if status.error:
        warn(f"cluster: {status.error}")
        return ["the cluster's state"]
    report(f"cluster: backup {status.id[:8]} is in {status.destination}")
    for warning in status.warnings:
        warn(reporting.warning(warning, "cluster"))
    return ["a part of the cluster's backup"] if status.warnings else []
