"""`kybern backup run`: backs up every claim, and then the pushed images and the cluster's state."""

from __future__ import annotations

import asyncio
import secrets

import msgspec
import typer

from kybern.admin.host.paths import CONFIG_DIR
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
from kybern.cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.objects import ObjectsClient, path
from kybern.errors import UserError
from kybern.formatting import printable

_POLL_INTERVAL = 0.5
# Seconds for which no master may be at work on the request, and for which the API may be away.
_START_TIMEOUT = 90.0


def run(
    kubeconfig: KubeconfigOption = None, context: ContextOption = "", folder: ReadOnlyFolderOption = CONFIG_DIR
) -> None:
    """Back everything up now: the volumes, the pushed images and the cluster's state.

    The destination is a setting: kybern config set volume_backup.destination=/mnt/backup
    """
    try:
        failed = asyncio.run(_run(ObjectsClient(load_access(kubeconfig, context, folder))))
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    except StatusError as error:
        raise UserError(printable(error.message or f"the API answers with {error.code}")) from error
    if failed:
        raise UserError(f"not backed up: {', '.join(failed)}")
    typer.echo(volume_backups.KEEP_PASSWORD)


def _tell(line: str) -> None:
    typer.echo(printable(line))


async def _run(api: ObjectsClient) -> list[str]:
    """Returns what has failed."""
    async with api:
        settings = (await settings_editor.read(api)).effective()
        if not (settings.get("volume_backup") or {}).get("destination"):
            raise UserError("backups have no destination", "kybern config set volume_backup.destination=/mnt/backup")
        if settings.get("drill"):
            raise UserError(drills.withheld("makes no backups"))
        listed = (await api.list(PERSISTENT_VOLUMES)).items
        volumes = {volume.name: volume for volume in (decode(item, StorageObject) for item in listed)}
        failed = []
        for claim in (decode(item, StorageObject) for item in (await api.list(PERSISTENT_VOLUME_CLAIMS)).items):
            listed = (await api.list(resources.PODS, claim.namespace)).items if claim.deleting else []
            pods = [decode(item, Pod) for item in listed]
            if users := volume_backups.lasting_users(claim, pods):
                warning = f"the claim was deleted, and goes as soon as pod {users[0].name} is replaced"
                typer.echo(printable(f"{claim.key}: warning: {warning}"), err=True)
            if reason := omission(claim, volumes.get(claim.spec.get("volumeName", "")), pods):
                _tell(f"{claim.key}: left out, because {reason}")
            elif reason is None and not await _back_up_claim(api, claim):
                failed.append(str(claim.key))
        # Last, so that the state names these backups of the claims.
        status = await back_up_cluster(api)
    if status.error:
        typer.echo(printable(f"cluster: {status.error}"), err=True)
        return [*failed, "the cluster's state"]
    _tell(f"cluster: backup {status.id[:8]} is in {status.destination}")
    for warning in status.warnings:
        typer.echo(printable(f"cluster: warning: {warning}"), err=True)
    return [*failed, *["a part of the cluster's backup"] * bool(status.warnings)]


async def _back_up_claim(api: ObjectsClient, claim: StorageObject) -> bool:
    requests = VolumeRequests(api, claim.namespace, lambda line: _tell(f"{claim.namespace}/{line}"))
    try:
        result = await requests.run(claim.name, action="backup")
    except UserError as error:
        typer.echo(printable(f"{claim.key}: {error}"), err=True)
        return False
    typer.echo(printable(f"{claim.key}: {result.message}"), err=result.phase == "Failed")
    for warning in result.warnings:
        typer.echo(printable(f"{claim.key}: warning: {warning}"), err=True)
    return result.phase == "Succeeded"


async def back_up_cluster(api: ObjectsClient) -> Status:
    """Ask the masters for a backup of the images and the state, and wait for its outcome.

    Raises:
        UserError: when no master takes it up.
        StatusError: when the API refuses.
    """
    now, asked, told = asyncio.get_running_loop().time, {await _ask(api)}, ""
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
            _tell(f"cluster: {(told := status.step)}")
    raise UserError("no master takes up the backup of the cluster", "`kybern status` shows them; are all upgraded?")


async def _ask(api: ObjectsClient) -> str:
    request = secrets.token_hex(8)
    document = {"metadata": {"name": BACKUPS}, "data": {recovery.REQUEST: request}}
    try:
        await api.ask("POST", path(resources.CONFIG_MAPS, recovery.NAMESPACE), {}, msgspec.json.encode(document))
    except StatusError as error:
        if error.reason != Reason.ALREADY_EXISTS:
            raise
        await api.patch(resources.CONFIG_MAPS, BACKUPS, document, recovery.NAMESPACE)
    return request
