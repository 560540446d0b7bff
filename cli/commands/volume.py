"""`kybern volume`: moves, imports, exports and replicates the data of claims, and shows the trash."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Annotated

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.data.volumes import archives, exports, promotion, targets
from cli.data.volumes.volume_requests import Undelete, VolumeRequests, in_background
from cli.util import trash
from cli.util.claims import (
    ClaimsArgument,
    TimeoutOption,
    claim_name,
    existing_claims,
    namespace_in,
    node_name,
    print_results,
    run_requests,
    tell,
    tell_stakes,
)
from cli.util.confirmation import YesOption, confirm
from cli.util.kubeconfig import ContextOption, KubeconfigOption, NamespaceOption
from cli.util.options import ReadOnlyFolderOption
from cli.util.progress import ProgressLine
from cli.util.tables import OutputOption
from kybern.api import quantity
from kybern.api.helpers.volume_binding import class_of
from kybern.api.records.backups import volume_backups, volume_transfers
from kybern.api.records.routes import volume_exports
from kybern.api.records.routes.volume_trash import Item
from kybern.api.syntax import names
from kybern.claims.whereabouts import Copy, Place
from kybern.errors import UserError
from kybern.formatting import printable
from kybern.formatting import size as format_size

volume = typer.Typer(
    help="Move, import, export and replicate the data of claims, and bring deleted claims back.", no_args_is_help=True
)

_DEFAULT_SIZE = "1Gi"


@volume.command("move")
def move(
    claims: ClaimsArgument,
    to: Annotated[str, typer.Option("--to", metavar="NODE", help="The node that gets the data.")] = "",
    storage_class: Annotated[
        str, typer.Option("--class", help="The storage class that the claims get, such as that of another disk.")
    ] = "",
    namespace: NamespaceOption = "",
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Move claims to another node, disk or class. Their pods are stopped meanwhile.

    A move to another node goes through a backup. The originals are deleted only if all copies are equal to them. A move
    that fails or is interrupted leaves all the claims where they were.
    """
    if not to and not storage_class:
        raise typer.BadParameter("name a node with --to, a storage class with --class, or both")

    async def run(requests: VolumeRequests) -> None:
        if to:
            await requests.check_node(node_name("--to", to))
        request = {"action": "move", "node": to, "to_class": storage_class and _class_name(storage_class)}
        fields = dict.fromkeys(await existing_claims(requests, claims), request)
        print_results("move", await requests.run_together(fields))
        for name in fields:
            # A quota may have changed meanwhile.
            if storage_class and class_of(await requests.claim(name)) != storage_class:
                raise UserError(f"the files of {name} have moved, but it has its old class", "type the command again")

    run_requests(run, namespace, kubeconfig, context, folder, timeout, claims=claims)


def _class_name(word: str) -> str:
    if names.subdomain(word):
        raise UserError(f"--class: {word!r} is not the name of a storage class")
    return word


@volume.command("convert")
def convert(
    claims: ClaimsArgument,
    storage_class: Annotated[
        str, typer.Option("--class", help="The replicated storage class whose parameters apply.")
    ] = "replicated",
    namespace: NamespaceOption = "",
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Make claims of the class local replicated. The pods that use them are stopped meanwhile.

    Their sizes are enforced from then on. A conversion that fails or is interrupted leaves all the claims as they were.
    `kybern volume move CLAIM --class local` undoes it.
    """

    async def run(requests: VolumeRequests) -> None:
        request = {"action": "convert", "storage_class": _class_name(storage_class)}
        fields = dict.fromkeys(await existing_claims(requests, claims), request)
        print_results("conversion", await requests.run_together(fields))

    run_requests(run, namespace, kubeconfig, context, folder, timeout, claims=claims)


@volume.command("promote")
def promote(
    claim: Annotated[str, typer.Argument(metavar="CLAIM", help="A claim with a replicated volume.")],
    to: Annotated[str, typer.Option("--to", metavar="NODE", help="The node whose copy becomes the primary.")],
    accept: Annotated[
        bool, typer.Option("--accept-data-loss", help="Discard the writes that only the other copy has.")
    ] = False,
    namespace: NamespaceOption = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Continue with one copy of a replicated volume, which may lack writes.

    Make sure that the other machine is off: if it is only cut off, it may still acknowledge writes. If it returns, its
    copy is replaced. One with writes of its own is set aside first.
    """

    async def run(requests: VolumeRequests) -> None:
        await promotion.promote(
            requests.api, await requests.claim(claim_name(claim)), node_name("--to", to), accept=accept
        )
        typer.echo(printable(f"{claim}: the copy on node {to} is the primary"))

    run_requests(run, namespace, kubeconfig, context, folder, claims=[claim])


@volume.command("import")
def import_(
    claim: Annotated[str, typer.Argument(metavar="CLAIM", help="The PersistentVolumeClaim that gets the files.")],
    source: Annotated[
        str, typer.Argument(metavar="PATH", help="A directory or tar file on this computer; - for standard input.")
    ] = "",
    from_trash: Annotated[
        str, typer.Option("--from-trash", metavar="ENTRY", help="Instead of PATH: an entry, or its NAMESPACE/CLAIM.")
    ] = "",
    to: Annotated[
        str, typer.Option("--to", metavar="NODE", help="Target node. Default: the claim's node, or any that fits.")
    ] = "",
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the files that the claim has.")] = False,
    size: Annotated[
        str, typer.Option("--size", help="Size of the claim, if it is created. Default: 1Gi, or as in the trash.")
    ] = "",
    storage_class: Annotated[str, typer.Option("--class", help="Storage class of the claim, if it is created.")] = "",
    namespace: NamespaceOption = "",
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Give a claim the files of a directory, a tar file or a deleted claim, with their owners and modes.

    A missing claim is created. It needs no backup destination. The pods that use the claim are deleted once its files
    are ready. An import that fails or is interrupted leaves the claim as it was. Type it again to continue it.

    A deleted claim gets its own files back by a rename, which takes them out of the trash.
    """
    name = claim_name(claim)
    if bool(source) == bool(from_trash):
        raise UserError("name either a PATH or --from-trash")
    try:
        quantity.whole(size or _DEFAULT_SIZE)
    except ValueError:
        raise UserError(f"--size: {size!r} is not a quantity such as 10Gi") from None

    def open_source() -> tuple[Iterator[bytes], int | None]:
        return archives.opened(source, lambda text: tell(f"warning: {text}")), archives.size_of(source)

    async def run(requests: VolumeRequests) -> None:
        # Before anything changes in the cluster, and within the timeout.
        local, local_size = await in_background(open_source) if source else (None, None)
        if to:
            await requests.check_node(node_name("--to", to))
        archive: Iterator[bytes] | Undelete | None = local
        known_size, document = local_size, volume_transfers.new_claim(name, size or _DEFAULT_SIZE, storage_class)
        if from_trash:
            listing = await trash.list_items(requests.api, tell)
            item = trash.choose(listing.items, from_trash, complete=not listing.warnings)
            if not (namespace or namespace_in([claim])) and not item.claim.startswith(f"{requests.namespace}/"):
                problem = f"{from_trash} is not a deleted claim of namespace {requests.namespace}"
                raise UserError(problem, "name the namespace that gets the files with -n")
            key = f"{requests.namespace}/{name}"
            archive, known_size = await trash.source_of(requests.api, item, key, to, storage_class)
            document = volume_transfers.new_claim(
                name, size or item.storage or _DEFAULT_SIZE, storage_class or item.storage_class, item.access_modes
            )
            incoming = Copy(Place.TRASH, name, item.name, item.time)
            earlier = [item.namespace_uid] if item.earlier else []
            await tell_stakes(requests, {name: incoming}, overwrite=overwrite, trash=listing.items, earlier=earlier)
        else:
            await tell_stakes(requests, {name: None}, overwrite=overwrite)
        fields = {name: {"action": "import", "node": to, "overwrite": overwrite}}
        with closing(ProgressLine()) as line:
            results = await requests.run_together(
                fields, {name: document}, archive, partial(line.progress, name), size=known_size
            )
        print_results("import", results)

    run_requests(run, namespace, kubeconfig, context, folder, timeout, claims=[claim], creates=True)


@volume.command("export")
def export(
    claim: Annotated[
        str, typer.Argument(metavar="CLAIM", help="A claim. With --from-trash: an entry, or its NAMESPACE/CLAIM.")
    ],
    destination: Annotated[
        Path, typer.Argument(metavar="PATH", help="A new folder on this computer, or a new file that ends in .tar.")
    ],
    backup_id: Annotated[
        str, typer.Option("--backup", metavar="ID", help="Read this backup of the claim; `latest` for the newest.")
    ] = "",
    only: Annotated[
        str | None,
        typer.Option(
            "--only", metavar="FILE", help="With --backup: just this file or folder, by its path in the volume."
        ),
    ] = None,
    from_trash: Annotated[
        bool, typer.Option("--from-trash", help="Read a deleted claim, which stays in the trash. For administrators.")
    ] = False,
    namespace: NamespaceOption = "",
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Write the files of a claim, of a backup or of a deleted claim to a folder or tar file, with owners and modes.

    A claim that is in use is read as a backup reads it, with the hooks and pauses of its pods. That needs no backup
    destination. PATH must not exist, and appears only once it is complete. After an interruption, type the command
    again to continue.
    """
    if backup_id and from_trash:
        raise UserError("name either --backup or --from-trash")
    part = "" if only is None else str(PurePosixPath(only.lstrip("/")))
    if part and not backup_id:
        raise UserError("--only is an option of --backup", "add --backup latest, or copy live files with `kubectl cp`")
    if part and not volume_exports.is_inner_path(part):
        raise UserError(f"--only: {only!r} is not the path of a file or folder within the volume")
    name = claim if from_trash else claim_name(claim)
    target = targets.at(destination)
    # A node sends an entry of the trash only from its beginning.
    target.keeps = not from_trash

    async def run(requests: VolumeRequests) -> None:
        if from_trash:
            listing = await trash.list_items(requests.api, tell)
            parts = trash.exported(requests.api, trash.choose(listing.items, name, complete=not listing.warnings))
        else:
            backup = await _backup_of(requests, name, backup_id) if backup_id else ""
            parts = exports.read(requests.api, requests.namespace, name, backup, into=target, only=part)
        try:
            with closing(ProgressLine()) as line, exports.Receiver(target, partial(line.progress, name)) as receiver:
                await receiver.take_all(parts)
        finally:
            if target.kept is not None:
                tell(f"{name}: what has arrived stays in {target.kept}; type the command again to continue")
        outcome = receiver.outcome()
        if receiver.reused:
            tell(f"{name}: {format_size(receiver.reused)} were still there from an interrupted export")
        typer.echo(printable(f"{name}: exported {format_size(outcome.complete or 0)} to {destination}"))
        for warning in outcome.warnings:
            tell(f"warning: {warning}")

    run_requests(run, namespace, kubeconfig, context, folder, timeout, claims=() if from_trash else [claim])


async def _backup_of(requests: VolumeRequests, name: str, prefix: str) -> str:
    """Choose a claim's backup as a restore does, say which it is, and return its id."""
    backups, claim = await requests.backups(), await requests.find(name)
    try:
        backup = volume_backups.choose(backups, name, "" if prefix == "latest" else prefix, claim.uid if claim else "")
    except LookupError as error:
        raise UserError(str(error), f"`kybern backup volume list -n {requests.namespace}` shows the backups") from error
    earlier = ", which is of an earlier namespace of that name" if backup.earlier else ""
    tell(f"{name}: reading backup {backup.short_id} of {backup.time:%Y-%m-%d %H:%M} UTC{earlier}")
    return backup.id


@volume.command("trash")
def list_trash(
    output: OutputOption = "table",
    namespace: Annotated[
        str, typer.Option("--namespace", "-n", help="Only the deleted claims of this namespace. Default: all.")
    ] = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List the deleted claims that nodes still have, and the data that they have set aside. For administrators.

    To bring one back: kybern volume import CLAIM --from-trash ENTRY
    """

    async def run(requests: VolumeRequests) -> None:
        listing = await trash.list_items(requests.api, tell)
        if namespace and not all(item.claim for item in listing.items):
            tell("note: nodes have also set data aside, which is listed only without --namespace")
        items = [item for item in listing.items if not namespace or item.claim.startswith(f"{namespace}/")]
        if output == "json":
            typer.echo(msgspec.json.encode(items).decode())
        elif items:
            typer.echo(trash.table(items, datetime.now(UTC)))
        elif listing.warnings:
            typer.echo("nothing was found, but the list is incomplete")
        else:
            typer.echo(f"the trash has no claim of namespace {namespace}" if namespace else "the trash is empty")

    run_requests(run, namespace, kubeconfig, context, folder)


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
        listing = await trash.list_items(requests.api, tell)
        for word in entries:
            matches = trash.matching([*listing.items, *listing.undeleted], word)
            if not (left := [item for item in matches if item in listing.items]):
                typer.echo(printable(f"{word} was undeleted, so there is nothing to purge"))
            doomed.extend([item for item in left if item not in doomed])

    async def run(requests: VolumeRequests) -> None:
        for item in doomed:
            await trash.purge(requests.api, item)
            typer.echo(printable(f"purged {item.name} on node {item.node}"))

    run_requests(find, "", kubeconfig, context, folder)
    if not doomed:
        return
    if not yes:
        tell(trash.table(doomed, datetime.now(UTC)))
        tell("These may be the last copies of their files.")
    confirm("yes", yes=yes)
    run_requests(run, "", kubeconfig, context, folder)
