"""`kybern requests`: lists the work that the cluster has been asked for, and has not finished."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, NamedTuple

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.reboots import progress_of, state_of
from cli.data.volumes.volume_requests import VolumeRequests, running_in
from cli.shared.requests import read_record
from cli.util.claims import run_requests, tell
from cli.util.kubeconfig import ContextOption, KubeconfigOption
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption, render
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.records import record_json
from kybern.api.records.backups import backup_state, recovery, volume_backups, volume_transfers
from kybern.api.records.nodes import reboots
from kybern.formatting import printable


class _Row(NamedTuple):
    namespace: str
    object: str
    action: str
    state: str
    detail: str = ""


def requests(
    output: OutputOption = "table",
    namespace: Annotated[str, typer.Option("--namespace", "-n", help="Only this namespace. Default: all.")] = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List the backups, restores, moves, imports and reboots that are running or waiting."""

    async def run(own: VolumeRequests) -> None:
        try:
            names = () if namespace else (backup_state.NAME, recovery.BACKUPS, reboots.NAME)
            records = [await read_record(own.api, name) for name in names]
            claims = await VolumeRequests(own.api, namespace, tell).claims()
        except StatusError as error:
            if namespace or error.reason != Reason.FORBIDDEN:
                raise
            tell(f"note: your rights allow listing only namespace {own.namespace}")
            records, claims = [], await own.claims()
        rows = sorted(_of_claims(claims), key=lambda row: (row.namespace, row.state))
        rows += _of_cluster({row.namespace for row in rows}, *records) if records else ()
        if output == "json":
            typer.echo(msgspec.json.encode([row._asdict() for row in rows]).decode())
        else:
            lines = [tuple(printable(cell or "-") for cell in row) for row in rows]
            typer.echo(
                render([tuple(map(str.upper, _Row._fields)), *lines]) if rows else "nothing is running or waiting"
            )

    run_requests(run, namespace, kubeconfig, context, folder)


def _of_claims(claims: Sequence[StorageObject]) -> Iterator[_Row]:
    busy = {claim.namespace for claim in claims if running_in(claim)}
    for claim in sorted(claims, key=lambda claim: claim.revision):
        notes, where = claim.metadata.annotations, (claim.namespace, f"pvc/{claim.name}")
        if volume_backups.unfinished_backup(notes, ""):
            yield _Row(*where, "backup", "waiting" if claim.namespace in busy else "running", "on its schedule")
        if request := volume_transfers.request_of(notes):
            progress = running_in(claim)
            yield _Row(
                *where, request.action, "running" if progress else "waiting", progress.message if progress else ""
            )


def _of_cluster(
    busy: set[str], upkeep: Mapping[str, str], backup: Mapping[str, str], reboot: Mapping[str, str]
) -> Iterator[_Row]:
    """`busy` are the repositories that have other work. Each does one thing at a time."""
    for request in backup_state.records(upkeep, backup_state.REQUEST, backup_state.Request).values():
        name = request.repository
        yield _Row("", f"repository/{name}", request.action, "waiting" if name in busy else "running")
        busy.add(name)
    status = recovery.status_of(backup)
    if status.master or backup.get(recovery.REQUEST, status.request) != status.request:
        yield _Row("", "cluster", "backup", "running" if status.master else "waiting", status.step)
    if run := state_of(reboot).under_way:
        now, *later = (f"machine/{target.name}" for target in run.left)
        yield _Row("", now, "reboot", "stopped" if run.stopped else "running", run.stopped or progress_of(run))
        yield from (_Row("", machine, "reboot", "waiting") for machine in later)
    if asked := record_json.decode(reboot.get(reboots.REQUEST), reboots.Request):
        yield _Row("", "cluster", asked.action, "waiting", "no master has answered yet")
