"""Backs up every claim, and then the pushed images and the cluster's state, for `kybern backup run`."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable

import msgspec

from kybern.admin.volumes.volume_requests import VolumeRequests
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.backups import drills, recovery, volume_backups
from kybern.api.helpers.backups.recovery import BACKUPS, Status
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
)
from kybern.api.types import ConfigMap, Pod, decode
from kybern.backups.coverage import omission
from kybern.bootstrap import settings_editor
from kybern.client.objects import ObjectsClient, path
from kybern.errors import UserError

_POLL_INTERVAL = 0.5
# Seconds for which no master may be at work on the request, and for which the API may be away.
_START_TIMEOUT = 90.0


async def back_up_everything(
    api: ObjectsClient, report: Callable[[str], None], warn: Callable[[str], None]
) -> list[str]:
    """Back up every claim and then the cluster's state and images. Return the names of the parts that have failed."""
    async with api:
        settings = (await settings_editor.read(api)).effective()
        if not (settings.get("volume_backup") or {}).get("destination"):
            raise UserError("backups have no destination", "kybern config set volume_backup.destination=/mnt/backup")
        if settings.get("drill"):
            raise UserError(drills.withheld("makes no backups"))
        listed = (await api.list(PERSISTENT_VOLUMES)).items
        volumes = {volume.name: volume for volume in (decode(item, StorageObject) for item in listed)}
        failed, moments = [], set[str]()
        for claim in (decode(item, StorageObject) for item in (await api.list(PERSISTENT_VOLUME_CLAIMS)).items):
            listed = (await api.list(resources.PODS, claim.namespace)).items if claim.deleting else []
            pods = [decode(item, Pod) for item in listed]
            if users := volume_backups.lasting_users(claim, pods):
                warning = f"the claim was deleted, and goes as soon as pod {users[0].name} is replaced"
                warn(f"{claim.key}: warning: {warning}")
            if reason := omission(claim, volumes.get(claim.spec.get("volumeName", "")), pods):
                report(f"{claim.key}: left out, because {reason}")
            elif reason is None and not await _back_up_claim(api, claim, moments, report, warn):
                failed.append(str(claim.key))
        # Last, so that the state names these backups of the claims.
        status = await back_up_cluster(api, report)
    if status.error:
        warn(f"cluster: {status.error}")
        return [*failed, "the cluster's state"]
    report(f"cluster: backup {status.id[:8]} is in {status.destination}")
    for warning in status.warnings:
        warn(f"cluster: warning: {warning}")
    return [*failed, "a part of the cluster's backup"] if status.warnings else failed


async def _back_up_claim(
    api: ObjectsClient,
    claim: StorageObject,
    moments: set[str],
    report: Callable[[str], None],
    warn: Callable[[str], None],
) -> bool:
    """Request a backup of one claim, report its outcome, and return whether it has succeeded."""
    requests = VolumeRequests(api, claim.namespace, lambda line: report(f"{claim.namespace}/{line}"))
    try:
        result = await requests.back_up(claim.name, moments)
    except UserError as error:
        warn(f"{claim.key}: {error}")
        return False
    show = warn if result.phase == "Failed" else report
    show(f"{claim.key}: {result.message}")
    for warning in result.warnings:
        warn(f"{claim.key}: warning: {warning}")
    return result.phase == "Succeeded"


async def back_up_cluster(api: ObjectsClient, report: Callable[[str], None]) -> Status:
    """Ask the masters for a backup of the images and the state, and wait for its outcome.

    Raises:
        UserError: when no master takes it up.
        StatusError: when the API refuses.
    """
    now, asked, told = asyncio.get_running_loop().time, {await _write_request(api)}, ""
    active = now()
    while now() - active < _START_TIMEOUT:
        await asyncio.sleep(_POLL_INTERVAL)
        try:
            data = decode(await api.read(resources.CONFIG_MAPS, BACKUPS, recovery.NAMESPACE), ConfigMap).data
        except StatusError as error:
            if error.code < 500 and error.code != 429:
                raise
            continue
        # Somebody else's later request takes the place of ours.
        asked.add(data.get(recovery.REQUEST, "none"))
        if (status := recovery.status_of(data)).request in asked:
            return status
        active = now() if status.master else active
        if status.step not in ("", told):
            report(f"cluster: {(told := status.step)}")
    raise UserError(
        "no master takes up the backup of the cluster", "`kybern status` shows the masters; are they all upgraded?"
    )


async def _write_request(api: ObjectsClient) -> str:
    """Write a request for a backup of the cluster into its ConfigMap, and return the request's id."""
    request = secrets.token_hex(8)
    document = {"metadata": {"name": BACKUPS}, "data": {recovery.REQUEST: request}}
    try:
        await api.ask("POST", path(resources.CONFIG_MAPS, recovery.NAMESPACE), {}, msgspec.json.encode(document))
    except StatusError as error:
        if error.reason != Reason.ALREADY_EXISTS:
            raise
        await api.patch(resources.CONFIG_MAPS, BACKUPS, document, recovery.NAMESPACE)
    return request
