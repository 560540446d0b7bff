"""`kybern cluster reboot`: asks the cluster for reboots and shows their progress. The leading master does the work."""

from __future__ import annotations

import asyncio
import contextlib
import re
import secrets
from collections.abc import Iterator
from typing import Annotated

import msgspec
import typer

from kybern.admin.fleet import inventory
from kybern.admin.fleet.kubeconfig import current_context, masters_of, read
from kybern.admin.host.paths import CONFIG_DIR
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import reboots
from kybern.api.helpers.backups.volume_backups import encode
from kybern.api.helpers.reboots import NAME, NAMESPACE, REBOOTED, REQUEST, Phase, Request, Run, State
from kybern.api.types import ConfigMap, decode
from kybern.cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.client.kubeconfig import KubeconfigError, default_files
from kybern.client.objects import ObjectsClient, path
from kybern.errors import UserError
from kybern.formatting import count, printable, several

_POLL_INTERVAL = 0.5
_ANSWER_TIMEOUT = 120.0
# A machine that goes down may leave a request without an answer.
_READ_TIMEOUT = 10.0
_PHASES = {
    Phase.WAITING: "waiting until it is safe",
    Phase.DRAINING: "draining",
    Phase.LEAVING: "drained",
    Phase.REBOOTING: "rebooting",
    Phase.RETURNING: "booted",
    Phase.SETTLING: "back",
}


def reboot(
    machines: Annotated[list[str] | None, typer.Argument(metavar="MACHINE...", help="Default: all.")] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the order and any outages; change nothing.")] = False,
    watch: Annotated[bool, typer.Option("--watch", help="Only show the current reboots, or the last.")] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Give up the reboots that have not begun.")] = False,
    go_on: Annotated[bool, typer.Option("--continue", help="Go on after a machine did not come back.")] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Accept outages: pass disruption budgets and unhealthy machines.")
    ] = False,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Drain, reboot and return machines, one at a time.

    It respects disruption budgets and the store's quorum, and stops at the first machine that does not come back. The
    cluster does the work, so it goes on if this command is interrupted.
    """
    modes = {"--dry-run": dry_run, "--watch": watch, "--cancel": cancel, "--continue": go_on}
    given = [name for name, on in modes.items() if on]
    if len(given) > 1:
        raise UserError(f"{several(given, 4)} cannot be combined")
    if machines and (watch or cancel or go_on):
        raise UserError(f"{given[0]} is about all machines that are being rebooted, and takes no names")
    if force and (watch or cancel):
        raise UserError(f"{given[0]} and --force cannot be combined")
    if kubeconfig is None and not context:
        _require_own_context()
    request = Request(
        secrets.token_hex(8),
        "plan" if dry_run else "cancel" if cancel else "continue" if go_on else "reboot",
        tuple(machines or ()),
        force,
    )
    try:
        asyncio.run(run(ObjectsClient(load_access(kubeconfig, context, folder)), None if watch else request))
    except (StatusError, KubeconfigError) as error:
        raise UserError(printable(str(error))) from error


def _require_own_context() -> None:
    """The commands beside this one follow the cluster file, and `kybern cluster up` switches no context."""
    if (wanted := inventory.load(inventory.DEFAULT_FILE)) is None:
        return
    documents = list(read(default_files()).values())
    current, remedy = current_context(documents), "say with --context which cluster to reboot"
    if masters := masters_of(documents, current):
        if not any(host.ssh in masters for host in wanted.hosts.values()):
            where = printable(f"your context {current} leads to {several(masters)}")
            raise UserError(f"{where}, which {inventory.DEFAULT_FILE} does not list", remedy)
    elif current and not re.fullmatch(rf"(kubernetes-admin@)?{re.escape(wanted.name)}([-/].*)?", current):
        problem = f"{inventory.DEFAULT_FILE} is for the cluster {wanted.name}, but your context is {printable(current)}"
        raise UserError(problem, remedy)


async def run(api: ObjectsClient, request: Request | None) -> None:
    """Make a request, if there is one, and show what follows.

    Raises:
        UserError: when it is refused, or not all machines were rebooted.
        StatusError: when the API refuses, or cannot be reached at first.
    """
    state = await _ask(api, request) if request is not None else _state_of(await _read(api))
    action = request.action if request is not None else ""
    if action in ("reboot", "plan"):
        _say(
            f"{'Would reboot' if action == 'plan' else 'Rebooting'}, in this order: {', '.join(state.answer.machines)}"
        )
        for outage in state.answer.outages:
            _say(f"outage: {outage}")
    if action == "cancel":
        left = state.under_way
        _say(f"Cancelled. {left.left[0].name} is already rebooting, and will be uncordoned." if left else "Cancelled.")
    elif action != "plan" and state.run is None:
        _say("No machine has been rebooted yet.")
    elif action != "plan" and state.run is not None:
        try:
            await _follow(api, state.run)
        except asyncio.CancelledError:
            _say("The reboots go on. `kybern cluster reboot --cancel` ends them.")
            raise


async def _read(api: ObjectsClient) -> ConfigMap:
    try:
        where = path(resources.CONFIG_MAPS, NAMESPACE, NAME)
        return decode(await api.ask("GET", where, {}, seconds=_READ_TIMEOUT), ConfigMap)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        return ConfigMap()


def _state_of(record: ConfigMap) -> State:
    try:
        return reboots.state_of(record.data)
    except msgspec.DecodeError as error:
        hint = f"use the cluster's version of kybern, or delete it: kubectl -n {NAMESPACE} delete configmap {NAME}"
        raise UserError(f"the record of reboots cannot be read: {printable(str(error))}", hint) from error


async def _write(api: ObjectsClient, request: Request | None) -> None:
    try:
        await api.patch(resources.CONFIG_MAPS, NAME, {"data": {REQUEST: request and encode(request)}}, NAMESPACE)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND or request is None:
            raise
        document = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": NAME},
            "data": {REQUEST: encode(request)},
        }
        await api.ask("POST", path(resources.CONFIG_MAPS, NAMESPACE), {}, msgspec.json.encode(document))


async def _ask(api: ObjectsClient, request: Request) -> State:
    """The state with the answer. A request that gets none is taken back."""
    _state_of(await _read(api))
    await _write(api, request)
    try:
        async with asyncio.timeout(_ANSWER_TIMEOUT):
            while (state := await _answered(api, request)).answer.stale:
                request = msgspec.structs.replace(request, id=secrets.token_hex(8))
                await _write(api, request)
    except (TimeoutError, asyncio.CancelledError) as error:
        with contextlib.suppress(StatusError):
            await _write(api, None)
        if isinstance(error, asyncio.CancelledError):
            raise
        hint = "`kybern status` shows whether a master leads, and whether all are upgraded"
        raise UserError(f"no master has answered the request within {_ANSWER_TIMEOUT:.0f} s", hint) from None
    if state.answer.error:
        raise UserError(printable(state.answer.error), printable(state.answer.hint))
    return state


async def _answered(api: ObjectsClient, request: Request) -> State:
    while (state := _state_of(record := await _read_again(api))).answer.id != request.id:
        if record.data.get(REQUEST) != encode(request):
            hint = "`kybern cluster reboot --watch` shows what is going on"
            raise UserError("another request has replaced this one", hint)
    return state


async def _read_again(api: ObjectsClient) -> ConfigMap:
    """The record a moment later, also through the reboot of the master that is asked."""
    failures = 0
    while True:
        await asyncio.sleep(_POLL_INTERVAL)
        try:
            return await _read(api)
        except StatusError as error:
            if error.code < 500 and error.code != 429:
                raise
            failures += 1
            if failures == 2:
                _say("The API does not answer, as when its master reboots. Waiting for it.")


async def _follow(api: ObjectsClient, run: Run) -> None:
    said: set[str] = set()
    while True:
        for line in _lines(run):
            if line not in said:
                said.add(line)
                _say(line)
        if not run.left:
            break
        if run.stopped:
            hint = "`kybern cluster reboot --continue` goes on, and `kybern cluster reboot --cancel` gives up"
            raise UserError(printable(f"reboots have stopped, because {run.stopped}"), hint)
        latest = _state_of(await _read_again(api)).run
        if latest is None or latest.id != run.id:
            raise UserError("these reboots are over, and their record was deleted or replaced")
        run = latest
    if missed := [target.name for target in run.targets if target.outcome != REBOOTED]:
        raise UserError(printable(f"not rebooted: {several(missed, 20)}"))
    _say(f"Rebooted {count(len(run.targets), 'machine')}.")


def _lines(run: Run) -> Iterator[str]:
    for target in run.targets:
        if target.outcome:
            yield f"{target.name}: {'done' if target.outcome == REBOOTED else f'not rebooted: {target.outcome}'}"
    if run.left:
        # That a rebooting machine does not answer is no news, until it has taken too long.
        note = f": {run.turn.note}" if run.turn.note and run.turn.phase is not Phase.REBOOTING else ""
        yield f"{run.left[0].name}: {_PHASES[run.turn.phase]}{note}"


def _say(line: str) -> None:
    typer.echo(printable(line))
