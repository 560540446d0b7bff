"""`kybern volume`: backs up, lists, restores, moves, imports and replicates the data of claims, and shows the trash."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.admin.host.paths import CONFIG_DIR
from kybern.admin.volumes import archives, promotion
from kybern.admin.volumes.volume_requests import VolumeRequests
from kybern.api import quantity
from kybern.api.errors import StatusError
from kybern.api.helpers.backups import volume_backups, volume_transfers
from kybern.api.helpers.backups.volume_backups import Backup
from kybern.api.helpers.backups.volume_transfers import Result
from kybern.api.helpers.backups.volume_trash import Item
from kybern.api.helpers.claims_at_stake import describe_claim
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.syntax import names
from kybern.cli.util import trash
from kybern.cli.util.confirmation import YesOption, confirm
from kybern.cli.util.kubeconfig import ContextOption, KubeconfigOption, NamespaceOption, load_access
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.cli.util.progress import ProgressLine
from kybern.cli.util.tables import OutputOption, format_size, render
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.formatting import printable

volume = typer.Typer(help="Back up, restore, move, import and replicate the data of claims.", no_args_is_help=True)

_DEFAULT_SIZE = "1Gi"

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
        for name in await _existing(requests, claims):
            _report("backup", {name: await requests.run(name, action="backup", init=init)})
        _tell(volume_backups.KEEP_PASSWORD)

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("list")
def list_backups(
    claim: Annotated[str, typer.Argument(metavar="CLAIM", help="Only this claim's. Default: all.")] = "",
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

    The pods that use the claims are deleted once the files are ready, and their controllers create them again. The
    claims change together: a restore that fails or is interrupted leaves all of them as they were.
    """

    async def run(requests: VolumeRequests) -> None:
        wanted, origin = _claim_names(claims), _claim_name(source) if source else ""
        if len(wanted) > 1 and (backup_id or source):
            raise UserError("--backup and --from are for one claim at a time")
        backups = await requests.backups()
        uids = {claim.name: claim.uid for claim in await requests.claims()}
        try:
            chosen = {
                name: volume_backups.choose(backups, origin or name, backup_id, uids.get(origin or name, ""))
                for name in wanted
            }
        except LookupError as error:
            raise UserError(str(error), f"`kybern volume list -n {requests.namespace}` shows the backups") from error
        if to:
            await requests.check_node(_node_name("--to", to))
        if overwrite:
            await _name_overwritten(requests, wanted)
        if fence:
            await requests.fence(_node_name("--fence", fence), wanted)
        common = {"action": "restore", "source": origin, "node": to, "overwrite": overwrite}
        fields = {name: common | {"backup": one.id} for name, one in chosen.items()}
        documents = {name: volume_transfers.claim_document(name, one) for name, one in chosen.items()}
        _report("restore", await requests.run_together(fields, documents))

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

    The originals are deleted only if all copies are equal to them. A move that fails or is interrupted leaves all the
    claims where they were.
    """

    async def run(requests: VolumeRequests) -> None:
        await requests.check_node(_node_name("--to", to))
        fields = {name: {"action": "move", "node": to} for name in await _existing(requests, claims)}
        _report("move", await requests.run_together(fields))

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("convert")
def convert(
    claims: ClaimsArgument,
    storage_class: Annotated[str, typer.Option("--class", help="The class with the parameters.")] = "replicated",
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Make claims of the class local replicated, through a backup. The pods that use them are stopped meanwhile.

    Their sizes are enforced from then on. A conversion that fails or is interrupted leaves all the claims as they were.
    """

    async def run(requests: VolumeRequests) -> None:
        if names.subdomain(storage_class):
            raise UserError(f"--class: {storage_class!r} is not the name of a storage class")
        fields = {n: {"action": "convert", "storage_class": storage_class} for n in await _existing(requests, claims)}
        _report("conversion", await requests.run_together(fields))

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("promote")
def promote(
    claim: Annotated[str, typer.Argument(metavar="CLAIM", help="A claim with a replicated volume.")],
    to: Annotated[str, typer.Option("--to", metavar="NODE", help="The node whose copy counts from now on.")],
    accept: Annotated[bool, typer.Option("--accept-data-loss", help="Give up what only the other copy has.")] = False,
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Go on with one copy of a replicated volume, although it may lack writes. The other is overwritten if it returns.

    Make sure that the other machine is off: if it is only cut off, it may go on acknowledging writes.
    """

    async def run(requests: VolumeRequests) -> None:
        await promotion.promote(
            requests.api, await requests.claim(_claim_name(claim)), _node_name("--to", to), accept=accept
        )
        typer.echo(printable(f"{claim}: the copy on node {to} is the primary"))

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("import")
def import_(
    claim: Annotated[str, typer.Argument(metavar="CLAIM", help="The PersistentVolumeClaim that gets the files.")],
    source: Annotated[
        str, typer.Argument(metavar="PATH", help="A directory or tar file on this computer; - for standard input.")
    ] = "",
    from_trash: Annotated[
        str, typer.Option("--from-trash", metavar="ENTRY", help="Instead of PATH: an entry, or its NAMESPACE/CLAIM.")
    ] = "",
    to: Annotated[str, typer.Option("--to", metavar="NODE", help="Default: its own node, or one that fits.")] = "",
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the files that the claim has.")] = False,
    size: Annotated[
        str, typer.Option("--size", help="What the claim asks for, if it is created. Default: 1Gi, or as in the trash.")
    ] = "",
    storage_class: Annotated[str, typer.Option("--class", help="Its storage class, if it is created.")] = "",
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Give a claim the files of a directory, a tar file or a deleted claim, with their owners and modes.

    A missing claim is created. It needs no backup destination. The pods that use the claim are deleted once its files
    are ready. An import that fails or is interrupted leaves the claim as it was.
    """
    name = _claim_name(claim)
    if bool(source) == bool(from_trash):
        raise UserError("name either a PATH or --from-trash")
    try:
        quantity.whole(size or _DEFAULT_SIZE)
    except ValueError:
        raise UserError(f"--size: {size!r} is not a quantity such as 10Gi") from None
    local: Iterator[bytes] | None = None
    if source:
        pieces = archives.pieces(source, lambda text: _tell(f"warning: {text}"))
        # Before anything changes in the cluster.
        local = itertools.chain([next(pieces)], pieces)

    async def run(requests: VolumeRequests) -> None:
        if to:
            await requests.check_node(_node_name("--to", to))
        archive, document = local, volume_transfers.new_claim(name, size or _DEFAULT_SIZE, storage_class)
        if from_trash:
            item = trash.choose(await trash.list_items(requests.api, _tell), from_trash)
            if not namespace and not item.claim.startswith(f"{requests.namespace}/"):
                problem = f"{from_trash} is not a deleted claim of namespace {requests.namespace}"
                raise UserError(problem, "name the namespace that gets the files with -n")
            if not to:
                await trash.require_room(requests.api, item)
            archive = await trash.open_archive(requests.api, item)
            document = volume_transfers.new_claim(
                name, size or item.storage or _DEFAULT_SIZE, storage_class or item.storage_class, item.access_modes
            )
        if overwrite:
            await _name_overwritten(requests, [name])
        fields = {name: {"action": "import", "node": to, "overwrite": overwrite}}
        with closing(ProgressLine()) as line:
            results = await requests.run_together(fields, {name: document}, archive, partial(line.progress, name))
        _report("import", results)

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("trash")
def list_trash(
    output: OutputOption = "table",
    namespace: Annotated[str, typer.Option("--namespace", "-n", help="Only its deleted claims. Default: all.")] = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List the deleted claims that nodes still have, and the data that they have set aside. For administrators.

    To bring one back: kybern volume import CLAIM --from-trash ENTRY
    """

    async def run(requests: VolumeRequests) -> None:
        items = await trash.list_items(requests.api, _tell)
        items = [item for item in items if not namespace or item.claim.startswith(f"{namespace}/")]
        if output == "json":
            typer.echo(msgspec.json.encode(items).decode())
        elif items:
            typer.echo(trash.table(items, datetime.now(UTC)))
        else:
            typer.echo(f"the trash has no claim of namespace {namespace}" if namespace else "the trash is empty")

    _call(run, namespace, kubeconfig, context, folder)


@volume.command("purge")
def purge(
    entries: Annotated[
        list[str], typer.Argument(metavar="ENTRY...", help="Entries of the trash; NAMESPACE/CLAIM for all of a claim.")
    ],
    yes: YesOption = False,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Delete entries of the trash for good. For administrators."""
    doomed: list[Item] = []

    async def find(requests: VolumeRequests) -> None:
        items = await trash.list_items(requests.api, _tell)
        doomed.extend(dict.fromkeys(item for word in entries for item in trash.matching(items, word)))

    async def run(requests: VolumeRequests) -> None:
        for item in doomed:
            await trash.purge(requests.api, item)
            typer.echo(printable(f"purged {item.name} on node {item.node}"))

    _call(find, "", kubeconfig, context, folder)
    if not yes:
        _tell(trash.table(doomed, datetime.now(UTC)))
        _tell("These may be the last copies of their files.")
    confirm("yes", yes=yes)
    _call(run, "", kubeconfig, context, folder)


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
        async with ObjectsClient(access) as api:
            await run(VolumeRequests(api, namespace or access.namespace, _tell))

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


async def _name_overwritten(requests: VolumeRequests, claims: Sequence[str]) -> None:
    for name in claims:
        if (claim := await requests.find(name)) is not None and claim.spec.get("volumeName"):
            _tell(f"--overwrite replaces the files of {describe_claim(claim, datetime.now(UTC))}")


def _report(action: str, results: Mapping[str, Result]) -> None:
    if failed := [result.message for result in results.values() if result.phase == "Failed"]:
        raise UserError(printable(f"the {action} of {', '.join(results)} failed: {failed[0]}"))
    for name, result in results.items():
        typer.echo(printable(f"{name}: {result.message}"))
        for warning in result.warnings:
            _tell(f"warning: {warning}")


def _table(backups: Sequence[Backup]) -> str:
    now = datetime.now(UTC)
    rows = [
        (printable(b.claim), b.short_id, f"{b.time:%Y-%m-%d %H:%M:%S}",
         format_age(max((now - b.time).total_seconds(), 0)), format_size(b.size))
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
