"""Finds the backups that `--rollback --with-data` restores, and reports which writes the restore discards."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import UTC, datetime

from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import ProjectClient
from cli.data.volumes.volume_requests import VolumeRequests
from cli.shared.reporting import Report, warning
from kybern.api.records.backups.volume_backups import Backup
from kybern.backups import consistency
from kybern.claims import fact_reader
from kybern.claims.whereabouts import locate
from kybern.errors import UserError
from kybern.formatting import ago, claim_argument, several


async def own_backups(client: ProjectClient) -> list[Backup]:
    """Return the namespace's backups. Raises UserError and StatusError if the repository cannot be read."""
    listed = await VolumeRequests(client.api, client.namespace, lambda _: None).backups()
    # Leave out the backups of an earlier namespace of this name, which an administrator sees too. A tenant can write
    # the history, and could otherwise have a rollback restore another tenant's data.
    return [backup for backup in listed if not backup.earlier]


async def find(client: ProjectClient, noted: Mapping[str, str], report: Report) -> dict[str, Backup]:
    """Return by claim the backups with the `noted` ids, and report from when on writes will be lost.

    Raises:
        UserError, StatusError: when one was never made or is gone, or the repository cannot be read.
    """
    if not noted or not all(noted.values()):
        what = several(sorted(claim for claim, each in noted.items() if not each)) or "any volume"
        hint = "without --with-data, the data stays as it is. `kybern backup volume list` shows other backups"
        raise UserError(f"nothing was changed, because no backup was made of {what} when that deploy was left", hint)
    listed = await own_backups(client)
    by_id = {(backup.claim, backup.id): backup for backup in listed}
    if claims := [claim for claim, each in noted.items() if (claim, each) not in by_id]:
        lost = [f"{noted[claim][:8]} of {claim}" for claim in claims]
        hint = f"`kybern backup volume list {claim_argument(client.namespace, claims[0])}` shows the others"
        raise UserError(
            f"nothing was changed, because the backup from before the update is gone: {several(lost)}", hint
        )
    chosen = {claim: by_id[claim, each] for claim, each in sorted(noted.items())}
    for claim, backup in chosen.items():
        when = f"{backup.time.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC ({ago(backup.time, datetime.now(UTC))} ago)"
        report(f"volume {claim} is restored to the backup {backup.short_id}: what was written after {when} is lost")
    for text in consistency.restore_warnings(list(chosen.values()), listed):
        report(warning(f"{text}"))
    return chosen


async def check_others(client: ProjectClient, claims: Collection[str], report: Report) -> None:
    """Warn of workloads outside the project whose writes to these claims the restore discards.

    Raises:
        UserError, StatusError: when a pod would make the restore fail, which it would do only after the stop.
    """
    facts = shutdown.without_one_offs(
        await fact_reader.gather_live(client.api, client.namespace), await shutdown.one_offs(client)
    )
    for claim in sorted(claims):
        users = locate(facts, claim).users
        if pods := [user.name for user in users if user.kind == "Pod" and not user.leaving]:
            problem = f"nothing was changed, because the pod {pods[0]} uses the volume {claim}"
            raise UserError(problem, "delete it first; nothing would create it again after the restore")
        if others := sorted({str(user) for user in users if user.writes and user.project != client.project}):
            report(warning(f"what {several(others)} has written to the volume {claim} is lost too"))
