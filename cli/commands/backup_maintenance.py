"""`kybern backup list`, `check`, `remove`, `password` and `take-over`: looks after the backups at the destination."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, TypeVar

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.data.backups import backup_requests
from cli.data.backups.repositories import (
    describe_ownership,
    find_backup,
    list_repositories,
    maintenance_records,
    read_password_secret,
    store_password,
)
from cli.util.backup_password import save_password
from cli.util.claims import TimeoutOption, run_requests, tell
from cli.util.confirmation import YesOption, confirm
from cli.util.kubeconfig import ContextOption, KubeconfigOption
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption, render
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups.backup_state import MaintenanceRecord, Overview, Request
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.syntax import names
from kybern.api.types import Object, Secret, decode
from kybern.backups import keys
from kybern.backups.consistency import NOT_CONSISTENT, NOT_ONE_MOMENT
from kybern.backups.destination import CLUSTER, IMAGES, OWNER
from kybern.client.objects import ObjectsClient
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.formats import utf8
from kybern.formatting import count, printable
from kybern.formatting import size as format_size

T = TypeVar("T")

maintenance = typer.Typer()

OnlyOption = Annotated[
    str, typer.Option("--namespace", "-n", help="Only the backups of this namespace. Default: all backups.")
]

_MIN_PASSWORD_LENGTH = 16
_TITLES = {CLUSTER: "the cluster's state", IMAGES: "pushed images", OWNER: "the owner's record"}


@maintenance.command("list")
def list_backups(
    every: Annotated[bool, typer.Option("--all", help="One line for each backup, not for each claim.")] = False,
    namespace: OnlyOption = "",
    output: OutputOption = "table",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Show the backups of the cluster's state and of all namespaces, also of deleted ones, with age and size.

    Exits with 1 if some cannot be listed.
    """

    async def run(api: ObjectsClient) -> None:
        overview = await (_if_permitted(backup_requests.overview(api)) if namespace else backup_requests.overview(api))
        listed, failures = await list_repositories(api, _chosen(overview, namespace))
        if output == "json":
            typer.echo(msgspec.json.encode({**msgspec.to_builtins(overview or {}), "backups": listed}).decode())
        else:
            claims = [decode(item, Object) for item in (await api.list(PERSISTENT_VOLUME_CLAIMS, namespace)).items]
            tended, now = await _if_permitted(maintenance_records(api)), datetime.now(UTC)
            rows = _each_backup(listed, tended or {}, now) if every else _each_claim(listed, claims, tended, now)
            if overview is not None:
                typer.echo(printable(f"{overview.destination} {describe_ownership(overview)}"))
            typer.echo(render([[printable(cell) for cell in row] for row in rows]))
        _fail_for(failures)

    _call(run, kubeconfig, context, folder)


@maintenance.command("check")
def check(
    repair: Annotated[
        bool, typer.Option("--repair", help="Drop the data that cannot be read, so that backups store it again.")
    ] = False,
    output: OutputOption = "table",
    namespace: OnlyOption = "",
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Read all data of the backups back now. The weekly check reads only a share of it.

    Exits with 1 if something is damaged.
    """

    async def run(api: ObjectsClient) -> None:
        if not (chosen := _chosen(await backup_requests.overview(api), namespace)):
            raise UserError("there are no backups to check")
        # The owner's record holds no backups, and is worth a line only if a scheduled check has found damage there.
        if not namespace and (record := (await maintenance_records(api)).get(OWNER)) is not None and not record.sound:
            chosen.append(OWNER)
        requests = [Request("repair" if repair else "check", name) for name in chosen]
        failed = await _ask_each(api, requests, err=output == "json")
        if output == "json":
            typer.echo(msgspec.json.encode({"checked": [_title(name) for name in chosen], "failed": failed}).decode())
        if failed:
            raise UserError(f"the check failed for {', '.join(failed)}")

    _call(run, kubeconfig, context, folder, timeout)


@maintenance.command("remove")
def remove(
    ids: Annotated[
        list[str] | None, typer.Argument(metavar="BACKUP...", help="Ids from `kybern backup list --all`.")
    ] = None,
    claim: Annotated[str, typer.Option("--claim", help="All backups of this claim of the namespace.")] = "",
    every: Annotated[bool, typer.Option("--all", help="All backups of the namespace.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List what would be removed; change nothing.")] = False,
    yes: YesOption = False,
    namespace: OnlyOption = "",
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Remove backups for good, and free the space that only they take."""
    if sum(map(bool, (ids, claim, every))) != 1:
        raise UserError("name backups, or --claim, or --all", "`kybern backup list --all` shows them")
    if not ids and not namespace:
        raise UserError("--claim and --all need --namespace")
    requests: list[Request] = []

    async def choose(api: ObjectsClient) -> None:
        listed, failures = await list_repositories(api, _chosen(await backup_requests.overview(api), namespace))
        if namespace:
            _fail_for(failures)
        everything = [(name, backup) for name, backups in listed.items() for backup in backups]
        to_remove = (
            [find_backup(everything, one) for one in ids]
            if ids
            else [e for e in everything if claim in ("", e[1].claim)]
        )
        if claim and not to_remove:
            raise UserError(printable(f"claim {claim} has no backup in namespace {namespace}"))
        repositories = dict.fromkeys([namespace] if every else (name for name, _ in to_remove))
        requests.extend(
            Request("remove", name, tuple(b.id for n, b in to_remove if n == name)) for name in repositories
        )
        totals = Counter((name, backup.claim) for name, backup in everything)
        for key, number in Counter((name, backup.claim) for name, backup in to_remove).items():
            subject = "/".join(filter(None, key))
            typer.echo(printable(f"To remove: {number} of {count(totals[key], 'backup')} of {subject}"), err=True)

    async def run(api: ObjectsClient) -> None:
        if failed := await _ask_each(api, requests):
            raise UserError(f"backups of {', '.join(failed)} may be left")

    _call(choose, kubeconfig, context, folder)
    if not dry_run:
        confirm(namespace or "yes", yes=yes, only_on_terminal=True)
        _call(run, kubeconfig, context, folder, timeout)


@maintenance.command("password")
def password(
    change: Annotated[bool, typer.Option("--change", help="Replace the password, for old backups too.")] = False,
    file: Annotated[
        Path | None, typer.Option("--from-file", help="With --change: your own new password; `-` reads standard input.")
    ] = None,
    lost: Annotated[
        bool, typer.Option("--lost", help="With --change: the old password is lost, and so are its backups.")
    ] = False,
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Print the password of all backups, or change it. It is also saved beside your kubeconfig.

    The cluster finishes a change by itself if the command or a master is interrupted.
    """
    if not change and (file is not None or lost):
        raise UserError("--from-file and --lost need --change")
    text = _own_password(file) if file is not None else keys.generate()

    async def run(api: ObjectsClient) -> None:
        secret = await read_password_secret(api)
        if secret is None and not lost:
            # The master says what is wrong, or makes the first password.
            await backup_requests.overview(api)
            secret = await read_password_secret(api)
        # A new password is saved first, because the cluster goes on with the change even if this command is killed.
        is_unsaved = await save_password(api, kubeconfig, folder, new=text if change else "")
        if change:
            await _change(api, secret, text, lost=lost, is_unsaved=is_unsaved)
        elif secret is not None:
            typer.echo(keys.password_of(secret).text)

    _call(run, kubeconfig, context, folder, timeout)


@maintenance.command("take-over")
def take_over(
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Say that this cluster replaces the one that owns the destination. That one stops making backups.

    It also ends a drill: CronJobs run, and certificates are ordered.
    """

    async def run(api: ObjectsClient) -> None:
        typer.echo(await backup_requests.take_over(api))

    _call(run, kubeconfig, context, folder, timeout)


def _call(
    run: Callable[[ObjectsClient], Awaitable[None]],
    kubeconfig: Path | None,
    context: str,
    folder: Path,
    timeout: int = 0,
) -> None:
    run_requests(lambda requests: run(requests.api), "", kubeconfig, context, folder, timeout)


def _title(repository: str) -> str:
    return _TITLES.get(repository, f"namespace {repository}")


async def _if_permitted(reading: Awaitable[T]) -> T | None:
    """None for what a user with rights in one namespace may not read."""
    try:
        return await reading
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return None


def _chosen(overview: Overview | None, namespace: str) -> list[str]:
    if namespace and (problems := names.label(namespace)):
        raise UserError(f"--namespace: {problems[0]}")
    return [namespace] if namespace or overview is None else [name for name in overview.repositories if name != OWNER]


def _fail_for(failures: Mapping[str, str]) -> None:
    if failures:
        raise UserError(printable("; ".join(f"{_title(name)}: {text}" for name, text in sorted(failures.items()))))


async def _ask_each(api: ObjectsClient, requests: Sequence[Request], *, err: bool = False) -> dict[str, str]:
    """Print each result; returns the messages of the failures, by the title of their repository."""
    failed = {}
    for request in requests:
        result = await backup_requests.ask(api, request, tell)
        typer.echo(printable(f"{_title(request.repository)}: {result.message}"), err=err)
        if result.failed:
            failed[_title(request.repository)] = result.message
    return failed


def _age(time: datetime, now: datetime) -> str:
    return format_age(max((now - time).total_seconds(), 0))


def _what(repository: str, claim: str) -> tuple[str, str]:
    return ("-", f"({_TITLES[repository]})") if repository in _TITLES else (repository, claim)


def _unknown(repository: str, backup: Backup) -> list[str]:
    """Return the note for a claim's backup of which no node has said whether it is consistent, or nothing."""
    return ["consistency unknown"] if backup.consistent is None and repository not in _TITLES else []


def _each_backup(
    listed: Mapping[str, Sequence[Backup]], tended: Mapping[str, MaintenanceRecord], now: datetime
) -> Iterator[Sequence[str]]:
    yield "NAMESPACE", "CLAIM", "BACKUP", "TIME (UTC)", "AGE", "SIZE", "FROM", "WARNINGS"
    for name, backups in listed.items():
        for b in sorted(backups, key=lambda backup: backup.claim):
            facts = b.short_id, f"{b.time:%Y-%m-%d %H:%M:%S}", _age(b.time, now), format_size(b.size), b.origin
            whose = ["of an earlier namespace"] if b.earlier else []
            broken = name in tended and b.short_id in tended[name].broken
            yield (
                *_what(name, b.claim),
                *facts,
                "; ".join(("it lacks data",) if broken else (*whose, *_unknown(name, b), *b.warnings)),
            )


def _each_claim(
    listed: Mapping[str, Sequence[Backup]],
    claims: Sequence[Object],
    tended: Mapping[str, MaintenanceRecord] | None,
    now: datetime,
) -> Iterator[Sequence[str]]:
    yield "NAMESPACE", "CLAIM", "BACKUPS", "NEWEST", "AGE", "SIZE", "CHECKED", "NOTE"
    uids = {claim.uid for claim in claims}
    # A claim that has taken another's name gets a line of its own.
    groups: dict[tuple[str, str, str], list[Backup]] = {(c.namespace, c.name, c.uid): [] for c in claims}
    for name, backups in listed.items():
        for backup in backups:
            groups.setdefault((name, backup.claim, backup.claim_uid), []).append(backup)
    for (name, claim, uid), backups in sorted(groups.items()):
        if not backups:
            yield name, claim, "0", "-", "-", "-", "-", "no backup"
            continue
        newest, record = backups[-1], (tended or {}).get(name)
        checked = (
            f"{_age(record.checked, now)} ago" if record and record.checked else "-" if tended is None else "never"
        )
        notes = [
            *(["the check failed"] if record is not None and record.damage else []),
            *(["some lack data"] if record is not None and claim in record.broken.values() else []),
            *([] if uid in uids or name in _TITLES else ["the claim is gone"]),
            *(["of an earlier namespace"] if newest.earlier else []),
            *([] if newest.own else [f"from {newest.origin}"]),
            *_unknown(name, newest),
            *([NOT_CONSISTENT] if newest.consistent is False else ["has warnings"] if newest.warnings else []),
            *([NOT_ONE_MOMENT] if newest.apart else []),
        ]
        facts = str(len(backups)), newest.short_id, _age(newest.time, now), format_size(newest.size), checked
        yield *_what(name, claim), *facts, "; ".join(notes)


def _own_password(file: Path) -> str:
    try:
        content = sys.stdin.read(keys.MAX_LENGTH + 3).encode() if str(file) == "-" else file.read_bytes()
    except OSError as error:
        raise UserError(f"--from-file: {error}") from error
    except UnicodeError:
        raise utf8.refusal("the standard input") from None
    text = keys.decode_password_file(content, f"--from-file {file}")
    if not _MIN_PASSWORD_LENGTH <= len(text) <= keys.MAX_LENGTH or not text.isprintable():
        raise UserError(
            f"--from-file: a password is one line of {_MIN_PASSWORD_LENGTH} to {keys.MAX_LENGTH} characters"
        )
    return text


async def _change(api: ObjectsClient, secret: Secret | None, text: str, *, lost: bool, is_unsaved: bool) -> None:
    overview = await store_password(api, secret, text, lost=lost)
    typer.echo(f"The new password follows.{' Keep a copy outside the cluster.' if is_unsaved else ''}", err=True)
    typer.echo(text)
    if overview is None:
        typer.echo("It opens no earlier backup: set a new, empty destination.", err=True)
    elif failed := await _ask_each(api, [Request("rekey", name) for name in overview.repositories], err=True):
        raise UserError(
            f"{', '.join(failed)} may still have the old password",
            "keep both; the cluster tries again by itself, and `kybern status` shows what is left",
        )
