"""Backs up claims before their services get other images, and restores those backups in a rollback."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cli.compose.cluster.objects import (
    ProjectClient,
)
from cli.data.volumes.volume_requests import VolumeRequests
from cli.shared.reporting import Report, only_notices, warning
from kybern.api.records.backups import volume_transfers
from kybern.api.records.backups.volume_backups import NO_DESTINATION, Backup
from kybern.errors import UserError

STOPPED_HINT = "services are stopped. The same command tries again, and `kybern compose start` starts them as they were"


class BackupFailedError(UserError):
    """A claim could not be backed up before an update. `is_impossible` if the cluster has no destination."""

    def __init__(self, claim: str, cause: str) -> None:
        hint = "--no-backup updates without one"
        super().__init__(f"nothing was changed, because the volume {claim} cannot be backed up: {cause}", hint)
        self.claim = claim
        self.cause = cause
        self.is_impossible = cause.startswith(NO_DESTINATION)


async def back_up(client: ProjectClient, claims: Sequence[str], timeout: float, report: Report) -> dict[str, str]:
    """Back these claims up, and return the id of each one's backup.

    Raises:
        BackupFailedError, StatusError: when that fails.
    """
    requests = VolumeRequests(client.api, client.namespace, lambda _: None, tidy_later=True)
    moments, noted = set[str](), {}
    for name in claims:
        try:
            await requests.wait_until_idle(name, timeout)
            result = await requests.back_up(name, moments, along=claims)
        except UserError as error:
            raise BackupFailedError(name, str(error)) from error
        last = await requests.last_backup(name)
        if result.phase != "Succeeded" or last is None or not last.id:
            raise BackupFailedError(name, result.message)
        noted[name] = last.id
        report(f"volume {name} backed up: {last.id[:8]}{last.pause_note}")
        for text in result.warnings:
            report(warning(f"volume {name}: {text}"))
    return noted


async def restore(client: ProjectClient, backups: Mapping[str, Backup], timeout: float, report: Report) -> None:
    """Restore these claims from their backups: either all of them, or none. Their present files go to the trash.

    Raises:
        UserError, StatusError: when that fails.
    """
    requests = VolumeRequests(client.api, client.namespace, only_notices(report))
    for claim in backups:
        await requests.wait_until_idle(claim, timeout)
    fields = {claim: {"action": "restore", "backup": each.id, "overwrite": True} for claim, each in backups.items()}
    documents = {claim: volume_transfers.claim_document(claim, each) for claim, each in backups.items()}
    report_restores(await requests.run_together(fields, documents), report, STOPPED_HINT)


def report_restores(results: Mapping[str, volume_transfers.Result], report: Report, hint: str) -> None:
    """Report the results of restoring a group of claims. Raises UserError if one has failed."""
    for claim, result in results.items():
        if result.phase != "Succeeded":
            raise UserError(f"no volume was restored, because that has failed for {claim}: {result.message}", hint)
        report(f"volume {claim}: {result.message}")
        for text in result.warnings:
            report(warning(f"volume {claim}: {text}"))
