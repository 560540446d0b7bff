"""`kybern store`: inspects and maintains the store."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.store import etcd_admin, local_member, snapshot_files, snapshot_keys
from cli.cluster.store.comparison import compare_with_live, newest_snapshot
from cli.cluster.store.etcd_admin import MemberRow, StatusRow, StoreEndpoints
from cli.cluster.store.scratch_store import scratch_store
from cli.cluster.store.snapshot_files import inspect
from cli.util.confirmation import YesOption, confirm
from cli.util.console import run_with_spinner
from cli.util.console import run_with_spinner as _run
from cli.util.kubeconfig import (
    STORE_VARIABLE,
    ContextOption,
    KubeconfigOption,
    call_api,
    chooses_kubeconfig,
    load_access,
    rest_client,
)
from cli.util.options import ReadOnlyFolderOption, was_given
from cli.util.tables import Output, OutputOption, render
from kybern.config.loading import load
from kybern.config.models import StoreConfig, Tls
from kybern.errors import UserError
from kybern.formatting import size as format_size
from kybern.pb.etcd.maintenance_pb2 import AlarmRequest
from kybern.rpc.credentials import channel_credentials
from kybern.tls import client_context

store = typer.Typer(
    help="Inspect and maintain the store. Connection options come before the command. A real etcd works as well.",
    no_args_is_help=True,
)
member = typer.Typer(help="List and change the members.", no_args_is_help=True)
snapshot = typer.Typer(help="Snapshots of the whole state.", no_args_is_help=True)
alarm = typer.Typer(help="List and disarm alarms. NOSPACE: writes are refused.", no_args_is_help=True)
store.add_typer(member, name="member")
store.add_typer(snapshot, name="snapshot")
store.add_typer(alarm, name="alarm")

_CONFIG_FILE = CONFIG_DIR / "store.yaml"

MemberArgument = Annotated[str, typer.Argument(metavar="MEMBER", help="Name or number of a member.")]
BumpOption = Annotated[
    int | None,
    typer.Option(
        metavar="N",
        help="Skip exactly this many revisions instead of beginning a new epoch. Revisions may then fall.",
    ),
]
FileArgument = Annotated[Path, typer.Argument(help="A snapshot file.")]


@dataclass(frozen=True, slots=True)
class _Connection:
    """The options given before the subcommand: a member's configuration, and a lazily built connection."""

    config: Path
    access: Callable[[], StoreEndpoints]
    # Whether any of the options is on the command line.
    explicit: bool


@store.callback()
def connect(
    context: typer.Context,
    config: Annotated[
        Path,
        typer.Option(
            envvar=STORE_VARIABLE,
            help="A member's configuration, for its members' addresses and its certificate.",
        ),
    ] = _CONFIG_FILE,
    endpoints: Annotated[
        str, typer.Option(metavar="HOST:PORT,...", help="Members to ask. Default: from the configuration.")
    ] = "",
    cacert: Annotated[Path | None, typer.Option(help="CA of the store's certificates.")] = None,
    cert: Annotated[Path | None, typer.Option(help="Client certificate: a member's or a master's.")] = None,
    key: Annotated[Path | None, typer.Option(help="Key of the client certificate.")] = None,
) -> None:
    """Save the connection options; files are read only when a subcommand needs them."""

    def access() -> StoreEndpoints:
        tls_files = [part for part in (cacert, cert, key) if part is not None]
        if len(tls_files) not in (0, 3):
            raise UserError("--cacert, --cert and --key go together")
        tls = Tls(cert=cert, key=key, ca=cacert) if cert and key and cacert else None
        flag_addresses = [etcd_admin.parse_address(e.strip(), "--endpoints") for e in endpoints.split(",") if e.strip()]
        addresses = flag_addresses
        if not addresses or tls is None:
            store_config = load(config, StoreConfig)
            addresses = addresses or sorted(store_config.clients.values())
            tls = tls or store_config.tls
        # gRPC would report an unusable file only as a failed connection.
        channel_credentials(tls)
        client_context(tls)
        return StoreEndpoints(addresses, tls, partial=not flag_addresses)

    context.obj = _Connection(config, access, was_given(context, "config") or any((endpoints, cacert, cert, key)))


@store.command()
def status(context: typer.Context, output: OutputOption = "table") -> None:
    """Show every member. Exits with 1 if one does not answer, there is no leader, or an alarm is active."""
    rows = _run("asking every member", etcd_admin.statuses(_endpoints(context)))
    _print(rows, output, _status_table(rows))
    problems = [p for row in rows for p in row.problems]
    if not any(row.knows_leader for row in rows):
        problems.append("no member knows a leader: nothing can be written")
    for problem in dict.fromkeys(problems):
        typer.echo(f"kybern: {problem}", err=True)
    if problems:
        raise typer.Exit(1)


@member.command("list")
def member_list(context: typer.Context, output: OutputOption = "table") -> None:
    """List the members."""
    rows = _run("asking the store", etcd_admin.members(_endpoints(context)))
    _print(rows, output, _member_table(rows))


@member.command("add")
def member_add(
    context: typer.Context,
    peer_address: Annotated[str, typer.Argument(metavar="HOST:PORT", help="Where the others reach the new member.")],
    learner: Annotated[bool, typer.Option("--learner", help="Without a vote, until it is promoted.")] = False,
) -> None:
    """Add a member before starting it. `kybern store join` on its host does this and the other steps."""
    added = _run("adding the member", etcd_admin.add_member(_endpoints(context), peer_address, learner=learner))
    typer.echo(f"member {added.id} at {added.peer_address} is added{' as a learner' if added.learner else ''}")
    typer.echo("Next, there: start it with an empty data directory, and `initial_state: existing` in its store.yaml")


@member.command("remove")
def member_remove(context: typer.Context, name: MemberArgument) -> None:
    """Remove a member permanently."""
    typer.echo(f"{_with_member(context, name, etcd_admin.remove_member, 'removing the member')} is removed")


@member.command("promote")
def member_promote(context: typer.Context, name: MemberArgument) -> None:
    """Give a learner that has caught up a vote."""
    typer.echo(f"{_with_member(context, name, etcd_admin.promote_member, 'promoting the member')} votes")


@store.command("move-leader")
def move_leader(context: typer.Context, name: MemberArgument) -> None:
    """Hand leadership to a member."""
    typer.echo(f"{_with_member(context, name, etcd_admin.move_leader, 'handing leadership over')} leads")


@store.command()
def compact(
    context: typer.Context,
    revision: Annotated[
        int | None, typer.Argument(help="The oldest revision to keep. Default: the current revision.", min=1)
    ] = None,
) -> None:
    """Discard the history before a revision."""
    compacted = _run("compacting", etcd_admin.compact(_endpoints(context), revision))
    typer.echo(f"history before revision {compacted} is forgotten")


@store.command()
def defrag(context: typer.Context) -> None:
    """Remove the compacted history from each member's files in turn (a real etcd blocks meanwhile)."""
    access = _endpoints(context)
    failed = False
    for row in _run("asking every member", etcd_admin.statuses(access)):
        try:
            _run(f"defragmenting {row.address}", etcd_admin.defragment(access, row.address))
        except UserError as error:
            failed = True
            typer.echo(f"kybern: {error}", err=True)
        else:
            typer.echo(f"{row.address} is defragmented")
    if failed:
        raise typer.Exit(1)


@alarm.command("list")
def alarm_list(context: typer.Context, output: OutputOption = "table") -> None:
    """List the active alarms."""
    rows = _run("asking the store", etcd_admin.alarms(_endpoints(context), AlarmRequest.GET))
    _print(rows, output, render([("MEMBER", "ALARM"), *((r.member, r.alarm) for r in rows)]))


@alarm.command("disarm")
def alarm_disarm(context: typer.Context) -> None:
    """Clear all alarms. Fix their cause first."""
    rows = _run("asking the store", etcd_admin.alarms(_endpoints(context), AlarmRequest.DEACTIVATE))
    typer.echo("\n".join(f"{r.alarm} of member {r.member} is cleared" for r in rows) or "no alarm was on")


@snapshot.command("save")
def snapshot_save(
    context: typer.Context,
    file: FileArgument,
    without_leader: Annotated[
        bool,
        typer.Option("--without-leader", help="If there is no leader, save one member's state, which may be stale."),
    ] = False,
    kubeconfig: KubeconfigOption = None,
    kube_context: ContextOption = "",
) -> None:
    """Save a snapshot of the whole state. Its Secrets are encrypted with the masters' key.

    On a master it comes from the store. Elsewhere it comes through the API, with an administrator's kubeconfig.
    """
    from_store = _connection(context).explicit or without_leader
    names_kubeconfig = kubeconfig is not None or bool(kube_context)
    if from_store and names_kubeconfig:
        raise UserError("--kubeconfig and --context cannot be combined with --without-leader or the store's options")
    config = _connection(context).config
    is_on_master = config != _CONFIG_FILE or os.access(config, os.R_OK)
    from_store = from_store or (is_on_master and not chooses_kubeconfig(kubeconfig, kube_context, config.parent))
    access = None if from_store else load_access(kubeconfig, kube_context, CONFIG_DIR)
    with snapshot_files.writing(file) as write:
        if access is not None:
            address = call_api(snapshot_files.download(rest_client(access), write), "saving")
        else:
            address = _run("saving", etcd_admin.save_snapshot(_endpoints(context), write, leaderless=without_leader))
    typer.echo(f"{file}: {format_size(file.stat().st_size)} from {address}, its checksum is right")


@snapshot.command("verify")
def snapshot_verify(file: FileArgument) -> None:
    """Verify a file's length and checksum."""
    checksum = _run("checking the file", asyncio.to_thread(snapshot_files.verify, file))
    typer.echo(f"{file}: whole, SHA-256 {checksum}")


@snapshot.command("compare")
def compare_snapshot(
    file: Annotated[Path | None, typer.Argument(help="A snapshot. Default: the newest one on this machine.")] = None,
    output: OutputOption = "table",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Restore a snapshot into a temporary store on this machine, and compare all keys with the running store.

    This changes nothing. Exits with 1 if something is missing from the snapshot.
    """
    config = load(folder.absolute() / "store.yaml", StoreConfig)
    path = file.absolute() if file is not None else newest_snapshot(config)
    info = inspect(path)
    with (
        tempfile.TemporaryDirectory(prefix="kybern-backup-") as scratch_dir,
        scratch_store(path, Path(scratch_dir)) as scratch,
    ):
        result = run_with_spinner("comparing", compare_with_live(path, scratch, config))
    if result.keys != info.keys:
        raise UserError(f"{path} claims {info.keys} keys, but {result.keys} were restored")
    if output == "json":
        typer.echo(msgspec.json.encode(result).decode())
    else:
        typer.echo(
            f"{path}: {format_size(info.size)}, revision {result.revision}, {result.keys} keys; it can be restored."
        )
        typer.echo(f"{result.same} keys are as in the store now, {result.changed} have changed since.")
    if result.wrong:
        raise UserError(f"{len(result.wrong)} keys are missing or wrong in the snapshot: {', '.join(result.wrong[:3])}")


@snapshot.command("status")
def snapshot_status(file: FileArgument, output: OutputOption = "table") -> None:
    """Check a file and show what it holds."""
    info = _run("checking the file", asyncio.to_thread(snapshot_files.inspect, file))
    numbers = (str(info.revision), str(info.compacted), str(info.keys), str(info.level))
    rows = [
        ("REVISION", "COMPACTED", "KEYS", "LEVEL", "SIZE", "SHA-256"),
        (*numbers, format_size(info.size), info.sha256[:16]),
    ]
    _print(info, output, render(rows))


@snapshot.command("list")
def snapshot_list(
    context: typer.Context,
    folder: Annotated[
        Path | None, typer.Option("--dir", help="Folder of the snapshots. Default: the configured backup_directory.")
    ] = None,
    output: OutputOption = "table",
) -> None:
    """List the scheduled snapshots on this host, oldest first."""
    if folder is None:
        folder = load(_connection(context).config, StoreConfig).backup_directory
    if folder is None:
        raise UserError("the configuration names no backup_directory", "--dir names a directory")
    rows = snapshot_files.scheduled_backups(folder)
    table = [("TIME", "MEMBER", "REVISION", "SIZE", "FILE")]
    table += [(f"{r.time:%Y-%m-%d %H:%M:%S}Z", r.member, str(r.revision), format_size(r.size), r.file) for r in rows]
    _print(rows, output, render(table))


@snapshot.command("restore")
def snapshot_restore(
    context: typer.Context,
    file: FileArgument,
    data_dir: Annotated[
        Path | None, typer.Option(help="An empty data directory. Default: from the configuration.")
    ] = None,
    name: Annotated[str, typer.Option(help="This member's name. Default: from the configuration.")] = "",
    members: Annotated[
        list[str] | None,
        typer.Option("--member", metavar="NAME=HOST:PORT", help="Every member. Default: from the configuration."),
    ] = None,
    cluster_name: Annotated[str, typer.Option(help="Name of the cluster. Default: from the configuration.")] = "",
    skip_hash_check: Annotated[bool, typer.Option("--skip-hash-check", help="Restore without the checksum.")] = False,
    bump_revision: BumpOption = None,
    mark_compacted: Annotated[
        bool,
        typer.Option("--mark-compacted", help="For compatibility with etcdutl; implied when revisions are skipped."),
    ] = False,
    token: Annotated[str, typer.Option(help="Distinguishes groups restored from one file with the same members.")] = "",
) -> None:
    """Restore a file as this host's member of a NEW group. The member must not have data yet.

    Do the same for every member, with the same file and options, and then start them. Members of the old group, and
    those restored differently, cannot take part. Needs no running store; `--config` comes before the
    command, and names the member's store.yaml.

    If this master lacks a key of the snapshot's Secrets, it is taken from a folder kybern-keys beside the file.
    """
    arguments: list[str] = []
    for option, value in (("--data-dir", data_dir), ("--name", name), ("--cluster-name", cluster_name)):
        arguments += [f"{option}={value}"] if value else []
    arguments += [f"--member={pair}" for pair in members or []]
    arguments += ["--skip-hash-check"] if skip_hash_check else []
    arguments += ["--mark-compacted"] if mark_compacted else []
    arguments += [f"--token={token}"] if token else []
    snapshot_keys.provide(file, _connection(context).config.absolute().parent, typer.echo)
    _run_store_command("restore", context, bump_revision, [*arguments, "--", str(file)])
    typer.echo("Roles are those of the snapshot, but removed users stay locked out. `kybern user list` shows both.")


@store.command()
def recover(
    context: typer.Context,
    yes: YesOption = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what the member has; change nothing.")] = False,
    bump_revision: BumpOption = None,
) -> None:
    """After losing the majority for good, make this host's stopped member the ONLY one, with the data it has.

    Writes that only the lost members had are gone. Members of the old group cannot take part until you run
    `kybern store join` on their hosts. `--config` comes before the command.
    """
    arguments = ["--yes"] if yes else []
    arguments += ["--dry-run"] if dry_run else []
    _run_store_command("recover", context, bump_revision, arguments)


@store.command()
def join(
    context: typer.Context,
    yes: YesOption = False,
) -> None:
    """Let this host's member join the running store: a new member, or one whose disk was lost. It must be stopped.

    It starts empty and gets all data from the others. An existing member with its name is removed first.
    Needs a store that runs without this member; `--config` comes before the command, and names the member's store.yaml.
    """
    config = load(_connection(context).config, StoreConfig)

    def ask() -> None:
        typer.echo(
            f"{config.name} is a member already. It will be removed and join again, empty: do this when its data "
            f"in {config.data_dir} is lost for good. While it learns, the store survives one loss less."
        )
        confirm(config.name, yes=yes)

    added = asyncio.run(local_member.join(_connection(context).config, _endpoints(context), ask))
    typer.echo(f"{config.name} may join as member {added.id}. Next, here: systemctl start kybern-store")


def _run_store_command(command: str, context: typer.Context, bump: int | None, arguments: Sequence[str]) -> None:
    bump_option = [] if bump is None else [f"--bump-revision={bump}"]
    if not local_member.run_offline(command, _connection(context).config, [*bump_option, *arguments]):
        raise typer.Exit(1)


def _endpoints(context: typer.Context) -> StoreEndpoints:
    return _connection(context).access()


def _connection(context: typer.Context) -> _Connection:
    connection = context.obj
    assert isinstance(connection, _Connection)  # noqa: S101 - `connect` made it
    return connection


def _with_member(
    context: typer.Context, name: str, act: Callable[[StoreEndpoints, int], Coroutine[Any, Any, None]], title: str
) -> str:
    """Run an operation on a member given by name or id; returns a description of the member."""

    async def work() -> MemberRow:
        access = _endpoints(context)
        row = await etcd_admin.find_member(access, name)
        await act(access, int(row.id, 16))
        return row

    row = _run(title, work())
    # A member that has never started has no name.
    return f"member {row.id} ({row.name or row.peer_address})"


def _print(result: object, output: Output, table: str) -> None:
    typer.echo(msgspec.json.encode(result).decode() if output == "json" else table)


def _status_table(rows: Sequence[StatusRow]) -> str:
    columns = ("REVISION", "TERM", "APPLIED", "IN USE", "QUOTA", "VERSION", "LEVEL", "ID")
    table: list[tuple[str, ...]] = [("NAME", "ADDRESS", "STATE", "ROLE", *columns)]
    for row in rows:
        if not row.answers:
            table.append((row.name, row.address, "Down", "", *[""] * len(columns)))
            continue
        role = "leader" if row.leader else "learner" if row.learner else "follower"
        state = "Serving" if row.knows_leader else "NoLeader"
        numbers = (str(row.revision), str(row.term), str(row.applied))
        sizes = (format_size(row.size_in_use), format_size(row.quota) if row.quota else "-")
        table.append(
            (row.name, row.address, state, role, *numbers, *sizes, row.version, format_cluster_version(row), row.id)
        )
    return render(table)


def format_cluster_version(row: StatusRow) -> str:
    """The group's level, and what the member can apply when that is more: it waits for others to be upgraded."""
    higher = row.highest_level and str(row.highest_level) != row.level
    return f"{row.level} (can {row.highest_level})" if higher else row.level or "-"


def _member_table(rows: Sequence[MemberRow]) -> str:
    table = [("NAME", "PEERS", "CLIENTS", "VOTES", "ID")]
    table += [(m.name, m.peer_address, m.client_address, "no" if m.learner else "yes", m.id) for m in rows]
    return render(table)
