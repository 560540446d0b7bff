"""`kybern backup volume`: backs up, lists and restores single claims."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Annotated

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.data.volumes.volume_requests import VolumeRequests
from cli.util.backup_password import save_or_remind
from cli.util.claims import (
    ClaimsArgument,
    TimeoutOption,
    claim_name,
    claim_names,
    existing_claims,
    node_name,
    print_results,
    run_requests,
    tell,
    tell_stakes,
)
from cli.util.kubeconfig import ContextOption, KubeconfigOption, NamespaceOption
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption, render
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.records.backups import volume_backups, volume_transfers
from kybern.api.records.backups.volume_backups import Backup
from kybern.backups import consistency
from kybern.claims.whereabouts import Copy, Place
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.formatting import printable, several
from kybern.formatting import size as format_size

volume = typer.Typer(help="Back up, list and restore single claims.", no_args_is_help=True)


@volume.command("run")
def run_backup(
    claims: ClaimsArgument,
    init: Annotated[bool, typer.Option("--init", help="Start an empty repository if the old one is gone.")] = False,
    namespace: NamespaceOption = "",
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Back claims up now, with the hooks of the pods that use them.

    The other claims of such a pod, and of the same Compose project or StatefulSet, are backed up at the same moment.

    The destination is a setting: kybern config set volume_backup.destination=/mnt/backup
    """

    async def run(requests: VolumeRequests) -> None:
        moments: set[str] = set()
        for name in await existing_claims(requests, claims):
            print_results("backup", {name: await requests.back_up(name, moments, init=init)})
        await save_or_remind(requests.api, kubeconfig, folder)

    run_requests(run, namespace, kubeconfig, context, folder, timeout, claims=claims)


@volume.command("list")
def list_backups(
    claim: Annotated[str, typer.Argument(metavar="CLAIM", help="Only the backups of this claim. Default: all.")] = "",
    output: OutputOption = "table",
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List a namespace's backups, also those of claims that are gone, and say which claims have none."""

    async def run(requests: VolumeRequests) -> None:
        only = claim_name(claim) if claim else ""
        backups = [backup for backup in await requests.backups() if only in ("", backup.claim)]
        if output == "json":
            typer.echo(msgspec.json.encode(backups).decode())
            return
        typer.echo(_table(backups) if backups else f"no backups in namespace {requests.namespace}")
        for note in _notes([c for c in await requests.claims() if only in ("", c.name)], backups):
            tell(note)

    run_requests(run, namespace, kubeconfig, context, folder, claims=[claim])


@volume.command("restore")
def restore(
    claims: ClaimsArgument,
    backup_id: Annotated[
        str,
        typer.Option(
            "--backup",
            metavar="ID",
            help="The backup to restore; other claims get those made with it. Default: the newest.",
        ),
    ] = "",
    source: Annotated[str, typer.Option("--from", metavar="CLAIM", help="Take another claim's backup.")] = "",
    to: Annotated[
        str, typer.Option("--to", metavar="NODE", help="Target node. Default: the claim's node, or any that fits.")
    ] = "",
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the files that the claim has.")] = False,
    fence: Annotated[
        str, typer.Option("--fence", metavar="NODE", help="The claim's node is off for good: mark it out of service.")
    ] = "",
    namespace: NamespaceOption = "",
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Give claims the files of a backup, on another node if theirs is lost. A claim that is gone is created.

    The pods that use the claims are deleted once the files are ready, and their controllers create them again. The
    claims change together: a restore that fails or is interrupted leaves all of them as they were.
    """

    async def run(requests: VolumeRequests) -> None:
        wanted, origin = claim_names(claims), claim_name(source, requests.namespace) if source else ""
        if len(wanted) > 1 and source:
            raise UserError("--from is for one claim at a time")
        backups = await requests.backups()
        uids = {claim.name: claim.uid for claim in await requests.claims()}
        try:
            chosen = _choose(backups, {name: origin or name for name in wanted}, backup_id, uids)
        except LookupError as error:
            raise UserError(
                str(error), f"`kybern backup volume list -n {requests.namespace}` shows the backups"
            ) from error
        for one in () if backup_id else chosen.values():
            if doubt := consistency.doubt_about(one, backups):
                raise UserError(f"{doubt}. Nothing was changed", "choose one of them with --backup ID")
        for warning in consistency.restore_warnings(list(chosen.values()), backups):
            tell(f"warning: {warning}")
        if to:
            await requests.check_node(node_name("--to", to))
        incoming = {name: Copy(Place.BACKUP, one.claim, one.id, one.time) for name, one in chosen.items()}
        earlier = {one.namespace_uid for one in chosen.values() if one.earlier}
        await tell_stakes(requests, incoming, overwrite=overwrite, backups=backups, earlier=earlier)
        if fence:
            await requests.fence(node_name("--fence", fence), wanted)
        common = {"action": "restore", "source": origin, "node": to, "overwrite": overwrite}
        fields = {name: common | {"backup": one.id} for name, one in chosen.items()}
        documents = {name: volume_transfers.claim_document(name, one) for name, one in chosen.items()}
        print_results("restore", await requests.run_together(fields, documents))

    run_requests(run, namespace, kubeconfig, context, folder, timeout, claims=claims, creates=True)


def _choose(
    backups: Sequence[Backup], origins: Mapping[str, str], prefix: str, uids: Mapping[str, str]
) -> dict[str, Backup]:
    """Return the backup for each claim. `origins` says whose backups each claim takes. Raises LookupError."""
    if not prefix or len(origins) == 1:
        return {name: volume_backups.choose(backups, one, prefix, uids.get(one, "")) for name, one in origins.items()}
    named = [backup for backup in backups if backup.claim in origins and backup.id.startswith(prefix)]
    if len(named) != 1:
        raise LookupError(f"the ids of {len(named)} backups of these claims begin with {prefix}")
    return {name: consistency.of_moment(backups, named[0], name) for name in origins}


def _table(backups: Sequence[Backup]) -> str:
    now = datetime.now(UTC)
    rows = [
        (printable(b.claim), b.short_id, f"{b.time:%Y-%m-%d %H:%M:%S}",
         format_age(max((now - b.time).total_seconds(), 0)), format_size(b.size), consistency.word(b))
        for b in sorted(backups, key=lambda b: (b.claim, b.time))
    ]  # fmt: skip
    return render([("CLAIM", "BACKUP", "TIME (UTC)", "AGE", "SIZE", "CONSISTENT"), *rows])


def _notes(claims: Sequence[StorageObject], backups: Sequence[Backup]) -> Iterator[str]:
    for uid in sorted({backup.namespace_uid for backup in backups if backup.earlier}):
        ids = several([backup.short_id for backup in backups if backup.namespace_uid == uid])
        yield f"note: only administrators see the backups of the earlier namespace with the UID {uid}: {ids}"
    for claim in claims:
        last = volume_backups.last_backup(claim.metadata.annotations)
        listed = [backup for backup in backups if backup.claim == claim.name]
        if last is not None and last.error:
            yield f"warning: the last backup of {claim.name} failed: {last.error}"
        elif not listed:
            yield f"warning: {claim.name} has no backup"
        elif all(backup.earlier for backup in listed):
            yield f"warning: {claim.name} has not been backed up since this namespace was created"
        elif last is not None:
            yield from (f"warning: {claim.name}: {warning}" for warning in last.warnings)
