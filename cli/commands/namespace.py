"""`kybern namespace`: exports a namespace to a folder, and imports such a folder, with any Kubernetes."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Coroutine, Sequence
from contextlib import closing
from pathlib import Path
from typing import Annotated

import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.data.moving import namespace_export, namespace_import, sources, stopped_workloads, tar_pods
from cli.data.moving.folder import VOLUMES
from cli.shared.passwords import Passwords
from cli.util import backup_access
from cli.util.backup_access import CredentialsOption, PasswordFileOption
from cli.util.claims import claim_names, node_name
from cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from cli.util.options import ReadOnlyFolderOption
from cli.util.progress import ProgressLine
from kybern.api.errors import StatusError
from kybern.api.syntax import names
from kybern.backups.errors import BackupError
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formatting import printable

namespace = typer.Typer(help="Move a namespace with its data into or out of any Kubernetes.", no_args_is_help=True)

ImageOption = Annotated[
    str, typer.Option("--image", help="An image with GNU tar and sh, for claims whose files must pass through a pod.")
]


class _Output(ProgressLine):
    def line(self, text: str) -> None:
        """Print a step."""
        self.close()
        typer.echo(printable(text))


@namespace.command("export")
def export(
    name: Annotated[str, typer.Argument(metavar="NAMESPACE", help="The namespace to export.")],
    path: Annotated[Path, typer.Argument(metavar="FOLDER", help="A new folder, or that of an interrupted export.")],
    stop: Annotated[
        bool, typer.Option("--stop", help="First stop the workloads and CronJobs. They stay stopped.")
    ] = False,
    skip: Annotated[list[str] | None, typer.Option(metavar="CLAIM", help="Leave this claim out. Repeatable.")] = None,
    destination: Annotated[
        str, typer.Option("--from", metavar="DESTINATION", help="Read the backups there, and ask no cluster.")
    ] = "",
    backup: Annotated[str, typer.Option(metavar="ID", help="With --from: an older backup. Default: the newest.")] = "",
    password_file: PasswordFileOption = None,
    credentials: CredentialsOption = None,
    image: ImageOption = tar_pods.IMAGE,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Write a namespace to a folder: plain manifests, a tar file for each claim, and its pushed images.

    It reads Kybern, any other Kubernetes, or a backup of Kybern. After an interruption, type the command again.
    """
    _check_name("NAMESPACE", name)
    skipped = claim_names(skip or (), name)
    if destination and (stop or kubeconfig or context):
        raise UserError("--from asks no cluster, so it cannot be combined with --stop, --kubeconfig or --context")
    if not destination and (backup or password_file or credentials):
        raise UserError("--backup, --password-file and --credentials need --from")

    async def from_cluster(api: ObjectsClient, output: _Output) -> None:
        async with api:
            stopper = (lambda every: stopped_workloads.stop(api, name, every, output)) if stop else None
            await namespace_export.export(
                sources.Cluster(api, name, image, output), path, output, skip=skipped, stop=stopper
            )

    async def from_backup(
        location: str, passwords: Passwords, keys: dict[str, bytes], cache: Path, output: _Output
    ) -> None:
        source = await backup_access.open_source(location, passwords, keys, cache)
        saved = sources.Saved(source, name, backup, path / VOLUMES, output)
        await namespace_export.export(saved, path, output, skip=skipped)

    with closing(_Output()) as output, tempfile.TemporaryDirectory(prefix="kybern-export-") as cache:
        if not destination:
            _run(from_cluster(ObjectsClient(load_access(kubeconfig, context, folder)), output))
            return
        backup_access.check_destination(location := destination.rstrip("/"))
        keys = backup_access.read_credentials(location, credentials)
        _run(from_backup(location, backup_access.passwords_for(location, password_file), keys, Path(cache), output))


@namespace.command("import")
def import_(
    path: Annotated[Path, typer.Argument(metavar="FOLDER", help="What `kybern namespace export` has written.")],
    name: Annotated[str, typer.Option("--namespace", "-n", help="Give the namespace another name.")] = "",
    storage_class: Annotated[
        list[str] | None,
        typer.Option(
            metavar="OLD=NEW", help="Replace a class. Only the source's default becomes the target's by itself."
        ),
    ] = None,
    ingress_class: Annotated[list[str] | None, typer.Option(metavar="OLD=NEW", help="The same for Ingresses.")] = None,
    to: Annotated[str, typer.Option("--to", metavar="NODE", help="The node that gets the claims' files.")] = "",
    images: Annotated[bool, typer.Option(help="Push the folder's images, if the target is Kybern.")] = True,
    role_bindings: Annotated[
        bool, typer.Option("--role-bindings", help="Give people their exported roles in a namespace that is in use.")
    ] = False,
    staging: Annotated[
        bool,
        typer.Option("--staging", help="Stop unless this is a copy under another name, whose original you may read."),
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Check the folder and the target; change nothing.")
    ] = False,
    image: ImageOption = tar_pods.IMAGE,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Create an exported namespace in Kybern or any other Kubernetes. The claims get their files before any pod starts.

    It overwrites nothing, and copies nothing if the target lacks a kind. After an interruption, type the command again.
    """
    if name:
        _check_name("--namespace", name)
    options = namespace_import.Options(
        name, _pairs("--storage-class", storage_class), _pairs("--ingress-class", ingress_class),
        node_name("--to", to) if to else "", image, with_images=images, dry_run=dry_run, role_bindings=role_bindings,
        staging=staging,
    )  # fmt: skip

    async def run(output: _Output) -> None:
        async with ObjectsClient(access) as api:
            await namespace_import.Importer(api, path, options, output).run()

    access = load_access(kubeconfig, context, folder)
    with closing(_Output()) as output:
        _run(run(output))


def _check_name(option: str, name: str) -> None:
    if problems := names.label(name):
        raise UserError(f"{option}: {problems[0]}")


def _pairs(option: str, words: Sequence[str] | None) -> dict[str, str]:
    pairs = [word.partition("=") for word in words or ()]
    for old, sign, new in pairs:
        if not sign or names.subdomain(new):
            raise UserError(f"{option} must be OLD=NEW with the name of a class, not {old + sign + new!r}")
    return {old: new for old, _, new in pairs}


def _run(work: Coroutine[None, None, None]) -> None:
    try:
        asyncio.run(work)
    except (StatusError, KubeconfigError, BackupError, OSError) as error:
        raise UserError(printable(str(error))) from error
