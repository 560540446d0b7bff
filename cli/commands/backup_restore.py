"""`kybern backup restore`: a whole cluster onto an empty machine, or one namespace into a running cluster."""

from __future__ import annotations

import asyncio
import contextlib
import re
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated

import typer

from cli.cluster.host.identity import check_api_address, default_address, host_name
from cli.cluster.host.paths import CONFIG_DIR, DATA_DIR
from cli.cluster.host.systemd import service_manager, start_command
from cli.data.backups.backup_requests import take_over
from cli.data.backups.restoring import cluster, namespace, progress
from cli.data.backups.restoring.api_access import api_answers, read_system_secret, wait_for_record
from cli.data.backups.restoring.namespace_plan import Choice
from cli.data.backups.restoring.source import Source
from cli.shared.passwords import Passwords
from cli.util.backup_access import (
    CredentialsOption,
    PasswordFileOption,
    check_destination,
    open_source,
    passwords_for,
    read_credentials,
)
from cli.util.host_setup import join_instructions, set_up_master
from cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from cli.util.options import ApiAddressOption, DataOption, FolderOption, NodeOption, was_given
from cli.util.tables import render
from kybern.api.errors import StatusError
from kybern.api.records.backups import drills
from kybern.api.records.backups.volume_backups import PASSWORD_SECRET
from kybern.api.syntax import names
from kybern.backups.errors import BackupError
from kybern.bootstrap import settings_editor
from kybern.bootstrap.bundles import read_cluster
from kybern.bootstrap.certificates import ADMIN_USER
from kybern.bootstrap.cluster_file import Layout, check_name
from kybern.bootstrap.membership import local_master_name
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.config.models import VolumeBackup
from kybern.errors import UserError
from kybern.formatting import printable
from kybern.formatting import size as format_size

# The options that only one kind of restore has, by parameter.
_FOR_CLUSTER = {
    "name": "--name", "address": "--address", "node": "--node", "endpoint": "--endpoint", "min_nodes": "--min-nodes",
    "takes_over": "--take-over", "start": "--no-start", "data": "--data-dir", "api_address": "--api-address",
    "tokens": "--no-tokens",
}  # fmt: skip
_FOR_NAMESPACE = {
    "target": "--as", "kubeconfig": "--kubeconfig", "kube_context": "--context", "only": "--only", "merge": "--merge",
    "role_bindings": "--role-bindings", "dry_run": "--dry-run", "staging": "--staging",
}  # fmt: skip
# They hold the cluster's own settings, passwords and heartbeats.
_SYSTEM_NAMESPACES = ("kube-system", "kube-node-lease", "kube-public")


@dataclass(frozen=True, slots=True)
class _Given:
    """What the command line says about the destination."""

    location: str
    password_file: Path | None
    credentials: Path | None
    cache: Path
    kubeconfig: Path | None

    async def source(self, password: str = "", credentials: dict[str, bytes] | None = None) -> Source:
        """Open the destination. The given password and credentials are defaults, which the user's options override."""
        try:
            check_destination(self.location)
        except UserError as error:
            if re.fullmatch(r"[a-z0-9][a-z0-9.-]*", self.location):
                hint = f"if that is a claim, use `kybern backup volume restore {self.location}`"
                raise UserError(str(error), hint) from error
            raise
        credentials = read_credentials(self.location, self.credentials, credentials)
        if password.strip() and self.password_file is None:
            passwords = Passwords([password.strip()])
        else:
            passwords = passwords_for(self.location, self.password_file, self.kubeconfig)
        return await open_source(self.location, passwords, credentials, self.cache)


def restore(
    context: typer.Context,
    destination: Annotated[
        str,
        typer.Argument(
            metavar="DESTINATION", help="Where the backups are. With --namespace, the default is the cluster's own."
        ),
    ] = "",
    backup: Annotated[str, typer.Option(metavar="ID", help="An older backup. Default: the newest.")] = "",
    list_only: Annotated[bool, typer.Option("--list", help="Only show the backups of the cluster.")] = False,
    password_file: PasswordFileOption = None,
    credentials: CredentialsOption = None,
    name: Annotated[str, typer.Option(help="Name of this master. Default: its host name.")] = "",
    address: Annotated[
        str, typer.Option(help="Address at which other machines reach this one. Default: that of the default route.")
    ] = "",
    api_address: ApiAddressOption = "",
    node: NodeOption = False,
    endpoint: Annotated[
        str, typer.Option(metavar="https://HOST:PORT", help="Server address for kubeconfigs. Default: this master's.")
    ] = "",
    min_nodes: Annotated[
        int,
        typer.Option(min=1, max=5000, help="Restore no volume until this many nodes are ready, to spread the volumes."),
    ] = 1,
    takes_over: Annotated[
        bool, typer.Option("--take-over", help="The original cluster is gone: replace it, instead of running a drill.")
    ] = False,
    start: Annotated[bool, typer.Option(help="Start the daemons now and at every boot.")] = True,
    tokens: Annotated[bool, typer.Option(help="Create tokens, and print the commands that add machines.")] = True,
    source_namespace: Annotated[
        str, typer.Option("--namespace", "-n", help="Restore only this namespace, into a running cluster.")
    ] = "",
    target: Annotated[str, typer.Option("--as", metavar="NAME", help="Give the namespace another name.")] = "",
    only: Annotated[
        list[str] | None,
        typer.Option(
            metavar="KIND/NAME", help="Restore only this object of the namespace, with its claims. Repeatable."
        ),
    ] = None,
    role_bindings: Annotated[
        bool, typer.Option("--role-bindings", help="Also bring RoleBindings back into a namespace that is in use.")
    ] = False,
    merge: Annotated[
        bool, typer.Option("--merge", help="Go on although the namespace's name has passed to other users.")
    ] = False,
    staging: Annotated[
        bool,
        typer.Option("--staging", help="Stop unless this is a copy under another name, whose original you may read."),
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the namespace's plan; change nothing.")] = False,
    kubeconfig: KubeconfigOption = None,
    kube_context: ContextOption = "",
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
) -> None:
    """Restore the whole cluster on this empty machine, which becomes its first master; or one namespace.

    A restored cluster is a drill until it takes over: it makes no backups, runs no CronJob and orders no certificate.
    The masters bring images and volumes back by themselves. After an interruption, type the command again.
    """
    foreign = _FOR_CLUSTER if source_namespace else _FOR_NAMESPACE
    if option := next((option for parameter, option in foreign.items() if was_given(context, parameter)), ""):
        raise UserError(f"{option} {'cannot be combined with' if source_namespace else 'needs'} --namespace")
    if not destination and (list_only or not source_namespace):
        hint = "name it as in the setting volume_backup.destination: /mnt/backup"
        own = "; `kybern backup list --all` shows the backups of a running cluster" if list_only else ""
        raise UserError("DESTINATION is missing", hint + own)
    layout = Layout(folder.absolute(), data.absolute())
    with _as_user_error(), tempfile.TemporaryDirectory(prefix="kybern-restore-") as cache:
        given = _Given(destination.rstrip("/"), password_file, credentials, Path(cache), kubeconfig)
        if list_only:
            asyncio.run(_list(asyncio.run(given.source())))
        elif source_namespace:
            api = ObjectsClient(load_access(kubeconfig, kube_context, layout.folder))
            choice = Choice(
                source_namespace, target or source_namespace, backup, foreign=False, only=tuple(only or ()),
                role_bindings=role_bindings, merge=merge, dry_run=dry_run, staging=staging,
            )  # fmt: skip
            asyncio.run(_restore_namespace(api, given, choice))
        else:
            check_api_address(api_address)
            if fresh := not cluster.is_prepared(layout):
                own_name, own_address = check_name("--name", name or host_name()), address or default_address()
                master = cluster.FirstMaster(layout, own_name, own_address, endpoint, min_nodes)
                asyncio.run(cluster.prepare(asyncio.run(given.source()), backup, master, _tell))
            daemons = set_up_master(layout, node=node, api_address=api_address)
            if start:
                _complete(layout, daemons, backup, takes_over=takes_over, fresh=fresh, tokens=tokens)
            else:
                _tell(f"Next: {start_command(daemons)}; then type this command again without --no-start.")


def _tell(line: str) -> None:
    typer.echo(printable(line))


@contextlib.contextmanager
def _as_user_error() -> Iterator[None]:
    try:
        yield
    except (BackupError, KubeconfigError) as error:
        raise UserError(printable(str(error))) from error
    except StatusError as error:
        hint = (
            "this needs an administrator; `kybern backup volume restore` restores a claim" if error.code == 403 else ""
        )
        raise UserError(printable(error.message.strip() or f"the API answers with {error.code}"), hint) from error


async def _list(source: Source) -> None:
    rows = [
        [backup.short_id, f"{backup.time:%Y-%m-%d %H:%M:%S} UTC", format_size(backup.size), backup.origin]
        for backup in reversed(await source.states())
    ]
    typer.echo(render([["ID", "TIME", "SIZE", "FROM"], *rows]))


def _complete(layout: Layout, daemons: list[str], backup: str, *, takes_over: bool, fresh: bool, tokens: bool) -> None:
    """Start the daemons of a prepared machine, and follow the masters' work."""
    # The default context has the endpoint, which may still lead to the original's machines.
    context = f"{ADMIN_USER}@{read_cluster(layout.folder).cluster.name}-{local_master_name(layout.folder)}"
    api = ObjectsClient(load_access(layout.folder / "admin.kubeconfig", context, layout.folder))
    # Without systemd, somebody else may run them.
    if fresh or "kybern-node" in daemons or not asyncio.run(api_answers(api)):
        service_manager(layout).start(daemons)
    record = asyncio.run(wait_for_record(api))
    if not record.backup.startswith(backup):
        hint = "`kybern reset` empties the machine for another one"
        raise UserError(f"--backup {backup}: this cluster was restored from backup {record.backup[:8]}", hint)
    for line in join_instructions(layout, node="kybern-node" in daemons) if tokens else ():
        _tell(line)
    if takes_over and record.drill:
        _tell(asyncio.run(take_over(api)))
    if fresh and "kybern-node" not in daemons:
        _tell("Images and volumes come back once a node has joined. Type this command again to follow that.")
    else:
        asyncio.run(progress.follow(api, "", _tell))
        _tell("The cluster is restored.")
    if record.drill and not takes_over:
        _tell(
            f"It is a drill: it makes no backups, runs no CronJob and orders no certificate until `{drills.TAKE_OVER}`."
        )


async def _restore_namespace(api: ObjectsClient, given: _Given, choice: Choice) -> None:
    target = choice.target
    for word in choice.only:
        if word.count("/") != 1 or not all(word.split("/")):
            raise UserError(printable(f"--only {word}: name an object as KIND/NAME, such as configmap/settings"))
    for option, name in (("--namespace", choice.namespace), ("--as", target)):
        if problems := names.label(name):
            raise UserError(f"{option} {name}: {problems[0]}")
        if name in _SYSTEM_NAMESPACES:
            raise UserError(f"{option} {name}: that namespace comes back only with the whole cluster")
    async with api:
        own = (await settings_editor.read(api)).effective().get("volume_backup") or {}
        location = str(own.get("destination", "")).rstrip("/")
        if not (given.location or location):
            raise UserError("DESTINATION is missing, and this cluster has none of its own")
        if foreign := given.location not in ("", location):
            source = await given.source()
        else:
            password = (await read_system_secret(api, PASSWORD_SECRET)).get("password", b"").decode(errors="replace")
            credentials = await read_system_secret(
                api, own.get("credentials_secret", VolumeBackup().credentials_secret)
            )
            source = await replace(given, location=location).source(password, credentials)
            foreign = source.password != password.strip()
        failures = await namespace.restore(api, source, replace(choice, foreign=foreign), _tell)
        if choice.dry_run:
            _tell("Nothing was changed, because of --dry-run.")
            return
        for failure in failures:
            typer.echo(printable(f"error: {failure}"), err=True)
        await progress.follow(api, target, _tell)
        await namespace.drop_grant(api, target)
    if failures:
        raise UserError(f"namespace {target} is restored only in part", "fix that, and type the command again")
    if not choice.only:
        _tell(f"Namespace {target} is restored.")
