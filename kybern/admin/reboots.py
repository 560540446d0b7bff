"""Asks the leading master for reboots through their ConfigMap, and follows their progress."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Callable, Iterator

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import reboots
from kybern.api.helpers.backups.volume_backups import encode
from kybern.api.helpers.reboots import NAME, NAMESPACE, REBOOTED, REQUEST, Phase, Request, Run, State
from kybern.api.types import ConfigMap, decode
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


async def request_and_follow(api: ObjectsClient, request: Request | None, report: Callable[[str], None]) -> None:
    """Send a request about reboots, if there is one, and report the progress of the reboots until they end.

    Raises:
        UserError: when it is refused, or not all machines were rebooted.
        StatusError: when the API refuses, or cannot be reached at first.
    """
    state = await _ask(api, request, report) if request is not None else _state_of(await _read(api))
    action = request.action if request is not None else ""
    if action in ("reboot", "plan"):
        report(
            f"{'Would reboot' if action == 'plan' else 'Rebooting'}, in this order: {', '.join(state.answer.machines)}"
        )
        for outage in state.answer.outages:
            report(f"outage: {outage}")
    if action == "cancel":
        left = state.under_way
        report(
            f"Cancelled. {left.left[0].name} is already rebooting, and will be uncordoned." if left else "Cancelled."
        )
    elif action != "plan" and state.run is None:
        report("No machine has been rebooted yet.")
    elif action != "plan" and state.run is not None:
        try:
            await _follow(api, state.run, report)
        except asyncio.CancelledError:
            report("The reboots go on. `kybern cluster reboot --cancel` ends them.")
            raise


async def _read(api: ObjectsClient) -> ConfigMap:
    """Read the ConfigMap that records the reboots. The result is empty if the ConfigMap does not exist."""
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
    """Write a request into the reboots' ConfigMap, or withdraw the present request if `request` is None."""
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


async def _ask(api: ObjectsClient, request: Request, report: Callable[[str], None]) -> State:
    """Send a request, and return the state with the leader's answer. An unanswered request is withdrawn."""
    _state_of(await _read(api))
    await _write(api, request)
    try:
        async with asyncio.timeout(_ANSWER_TIMEOUT):
            while (state := await _answered(api, request, report)).answer.stale:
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


async def _answered(api: ObjectsClient, request: Request, report: Callable[[str], None]) -> State:
    """Poll the record until the leader has answered the request, and return the state."""
    while (state := _state_of(record := await _read_again(api, report))).answer.id != request.id:
        if record.data.get(REQUEST) != encode(request):
            hint = "`kybern cluster reboot --watch` shows what is going on"
            raise UserError("another request has replaced this one", hint)
    return state


async def _read_again(api: ObjectsClient, report: Callable[[str], None]) -> ConfigMap:
    """Wait a moment and read the record, retrying for as long as the API is unavailable."""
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
                report("The API does not answer, as when its master reboots. Waiting for it.")


async def _follow(api: ObjectsClient, run: Run, report: Callable[[str], None]) -> None:
    """Report each step of a run of reboots until it ends. Raise UserError unless all machines were rebooted."""
    said: set[str] = set()
    while True:
        for line in _lines(run):
            if line not in said:
                said.add(line)
                report(line)
        if not run.left:
            break
        if run.stopped:
            hint = "`kybern cluster reboot --continue` goes on, and `kybern cluster reboot --cancel` gives up"
            raise UserError(printable(f"reboots have stopped, because {run.stopped}"), hint)
        latest = _state_of(await _read_again(api, report)).run
        if latest is None or latest.id != run.id:
            raise UserError("these reboots are over, and their record was deleted or replaced")
        run = latest
    if missed := [target.name for target in run.targets if target.outcome != REBOOTED]:
        raise UserError(printable(f"not rebooted: {several(missed, 20)}"))
    report(f"Rebooted {count(len(run.targets), 'machine')}.")


def _lines(run: Run) -> Iterator[str]:
    for target in run.targets:
        if target.outcome:
            yield f"{target.name}: {'done' if target.outcome == REBOOTED else f'not rebooted: {target.outcome}'}"
    if run.left:
        # That a rebooting machine does not answer is no news, until it has taken too long.
        note = f": {run.turn.note}" if run.turn.note and run.turn.phase is not Phase.REBOOTING else ""
        yield f"{run.left[0].name}: {_PHASES[run.turn.phase]}{note}"
