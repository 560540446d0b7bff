"""`kybern volume`: backs up, lists, restores and moves the data of claims."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from kybern.api import names
from kybern.api.errors import StatusError
from kybern.api.helpers import volume_backups
from kybern.api.helpers.volume_backups import Backup
from kybern.api.helpers.volume_binding import StorageObject
from kybern.cli.util.kubeconfig import ContextOption, KubeconfigOption, NamespaceOption, load_access, printable
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.cli.util.tables import OutputOption, format_size, render
from kybern.cli.util.volume_requests import VolumeRequests
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.host.paths import CONFIG_DIR

volume = typer.Typer(help="Back up, restore and move the data of claims.", no_args_is_help=True)

ClaimsArgument = Annotated[list[str], typer.Argument(metavar="CLAIM...", help="Names of PersistentVolumeClaims.")]


@volume.command("backup")
def backup(
    claims: ClaimsArgument,
    init: Annotated[bool, typer.Option("--init", help="Start an empty repository if the old one is gone.")] = False,
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Back claims up now, with the hooks of the pods that use them.

    The destination is a setting: kybern config set volume_backup.destination=/mnt/backup
    """

    async def run(requests: VolumeRequests) -> None:
        await _each(requests, await _existing(requests, claims), action="backup", init=init)
        _tell(volume_backups.KEEP_PASSWORD)

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("list")
def list_backups(
    claim: Annotated[str, typer.Argument(metavar="[CLAIM]", help="Only this claim's. Default: all.")] = "",
    output: OutputOption = "table",
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List a namespace's backups, also those of claims that are gone, and say which claims have none."""

    async def run(requests: VolumeRequests) -> None:
        only = _claim_name(claim) if claim else ""
        backups = [backup for backup in await requests.backups() if only in ("", backup.claim)]
        if output == "json":
            typer.echo(msgspec.json.encode(backups).decode())
            return
        typer.echo(_table(backups) if backups else f"no backups in namespace {requests.namespace}")
        for note in _notes([c for c in await requests.claims() if only in ("", c.name)], backups):
            _tell(note)
        _tell(volume_backups.KEEP_PASSWORD)

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("restore")
def restore(
    claims: ClaimsArgument,
    backup_id: Annotated[str, typer.Option("--backup", metavar="ID", help="Which backup. Default: the newest.")] = "",
    source: Annotated[str, typer.Option("--from", metavar="CLAIM", help="Take another claim's backup.")] = "",
    to: Annotated[str, typer.Option("--to", metavar="NODE", help="Default: its own node, or one that fits.")] = "",
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the files that the claim has.")] = False,
    fence: Annotated[
        str, typer.Option("--fence", metavar="NODE", help="The claim's node is off for good: mark it out of service.")
    ] = "",
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Give claims the files of a backup, on another node if theirs is lost. A claim that is gone is created.

    The pods that use a claim are deleted once its files are ready, and their controllers create them again. A restore
    that fails or is interrupted leaves the claim as it was.
    """

    async def run(requests: VolumeRequests) -> None:
        wanted, origin = _claim_names(claims), _claim_name(source) if source else ""
        if len(wanted) > 1 and (backup_id or source):
            raise UserError("--backup and --from are for one claim at a time")
        backups = await requests.backups()
        try:
            chosen = {name: volume_backups.choose(backups, origin or name, backup_id) for name in wanted}
        except LookupError as error:
            raise UserError(str(error), f"`kybern volume list -n {requests.namespace}` shows the backups") from error
        if to:
            await requests.check_node(_node_name("--to", to))
        if fence:
            await requests.fence(_node_name("--fence", fence), wanted)
        for name, one in chosen.items():
            if await requests.find(name) is None:
                await requests.create(name, one)
            await _each(requests, [name], action="restore", backup=one.id, source=origin, node=to, overwrite=overwrite)

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("move")
def move(
    claims: ClaimsArgument,
    to: Annotated[str, typer.Option("--to", metavar="NODE", help="The node that gets the data.")],
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Move claims to another node, through a backup. The pods that use them are stopped meanwhile.

    A move that fails or is interrupted leaves the claim where it was.
    """

    async def run(requests: VolumeRequests) -> None:
        await requests.check_node(_node_name("--to", to))
        await _each(requests, await _existing(requests, claims), action="move", node=to)

    _call(run, namespace, kubeconfig, context, folder)


def _call(
    run: Callable[[VolumeRequests], Awaitable[None]],
    namespace: str,
    kubeconfig: Path | None,
    context: str,
    folder: Path,
) -> None:
    access = load_access(kubeconfig, context, Path(folder))
    if namespace and (problems := names.label(namespace)):
        raise UserError(f"--namespace: {problems[0]}")

    async def main() -> None:
        await run(VolumeRequests(ObjectsClient(access), namespace or access.namespace, _tell))

    try:
        asyncio.run(main())
    except (StatusError, KubeconfigError) as error:
        raise UserError(printable(str(error))) from error


def _tell(text: str) -> None:
    typer.echo("\n".join(map(printable, text.split("\n"))), err=True)


def _claim_name(word: str) -> str:
    kind, _, name = word.rpartition("/")
    if kind not in ("", "pvc", "persistentvolumeclaim", "persistentvolumeclaims") or names.subdomain(name):
        raise UserError(f"{word!r} is not the name of a claim", "`kubectl get pvc` lists them")
    return name


def _claim_names(words: Sequence[str]) -> list[str]:
    return list(dict.fromkeys(map(_claim_name, words)))


def _node_name(option: str, name: str) -> str:
    if names.subdomain(name):
        raise UserError(f"{option}: {name!r} is not the name of a node")
    return name


async def _existing(requests: VolumeRequests, words: Sequence[str]) -> list[str]:
    """The claims' names, once all are known to exist."""
    return [(await requests.claim(name)).name for name in _claim_names(words)]


async def _each(requests: VolumeRequests, claims: Sequence[str], **fields: Any) -> None:
    for name in claims:
        result = await requests.run(name, **fields)
        if result.phase == "Failed":
            raise UserError(printable(f"the {fields['action']} of {name} failed: {result.message}"))
        typer.echo(printable(f"{name}: {result.message}"))
        for warning in result.warnings:
            _tell(f"warning: {warning}")


def _table(backups: Sequence[Backup]) -> str:
    now = datetime.now(UTC)
    rows = [
        (printable(b.claim), b.short_id, f"{b.time:%Y-%m-%d %H:%M:%S}", format_age((now - b.time).total_seconds()),
         format_size(b.size))
        for b in sorted(backups, key=lambda b: (b.claim, b.time))
    ]  # fmt: skip
    return render([("CLAIM", "BACKUP", "TIME (UTC)", "AGE", "SIZE"), *rows])


def _notes(claims: Sequence[StorageObject], backups: Sequence[Backup]) -> Iterator[str]:
    for claim in claims:
        last = volume_backups.last_backup(claim.metadata.annotations)
        if last is not None and last.error:
            yield f"warning: the last backup of {claim.name} failed: {last.error}"
        elif all(backup.claim != claim.name for backup in backups):
            yield f"warning: {claim.name} has no backup"
        elif last is not None:
            yield from (f"warning: {claim.name}: {warning}" for warning in last.warnings)
