"""Asks the leading master for reboots through their ConfigMap, and follows their progress.

This is the client side of `kybern cluster reboot`. The command reboots nothing itself, so the reboots continue if it is
interrupted. It writes a `Request` into the ConfigMap, and the leading master writes its answer and its progress into
the `State` there. A `Run` is one series of reboots, which takes its machines one at a time.
`kybern.api.records.nodes.reboots` defines these records.
"""

from __future__ import annotations

import asyncio
import math
import secrets
from collections.abc import Iterator, Mapping

import msgspec

from cli.shared.reporting import Report
from cli.shared.requests import Requests, read_record, watched_record, write_record
from kybern.api.records.nodes import reboots
from kybern.api.records.nodes.reboots import NAME, NAMESPACE, REBOOTED, REQUEST, Phase, Request, Run, State
from kybern.api.records.record_json import encode
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formatting import count, printable, several

_ANSWER_TIMEOUT = 120.0
_GOING_ON = "The reboots continue. `kybern cluster reboot --cancel` stops them."
_PHASES = {
    Phase.WAITING: "waiting until it is safe",
    Phase.DRAINING: "draining",
    Phase.LEAVING: "drained",
    Phase.REBOOTING: "rebooting",
    Phase.RETURNING: "booted",
    Phase.SETTLING: "back",
}


async def request_and_follow(api: ObjectsClient, request: Request | None, report: Report) -> None:
    """Send a request about reboots, if there is one, and report the progress of the reboots until they end.

    Raises:
        UserError: when it is refused, or not all machines were rebooted.
        StatusError: when the API refuses, or cannot be reached at first.
    """
    # The retries have no time limit, because the API is down for as long as its master reboots.
    requests, state = Requests(api, report, math.inf), state_of(await read_record(api, NAME))
    # A stale answer means that the request was made before this master led, or before a restore of the store. The
    # master has not carried it out, so it is sent again with a new id.
    while request is not None and (state := await _ask(requests, request)).answer.stale:
        request = msgspec.structs.replace(request, id=secrets.token_hex(8))
    action = request.action if request is not None else ""
    if action in ("reboot", "plan"):
        report(
            f"{'Would reboot' if action == 'plan' else 'Rebooting'}, in this order: {', '.join(state.answer.machines)}"
        )
        for outage in state.answer.outages:
            report(f"outage: {outage}")
    if action == "cancel":
        under_way = state.under_way
        report(
            f"Cancelled. {under_way.left[0].name} is already rebooting, and will be uncordoned."
            if under_way
            else "Cancelled."
        )
    elif action != "plan" and state.run is None:
        report("No machine has been rebooted yet.")
    elif action != "plan" and state.run is not None:
        await _follow(requests, state.run)


def state_of(data: Mapping[str, str]) -> State:
    """Parse the data of the reboots' ConfigMap. Raises UserError if it cannot be read."""
    try:
        return reboots.state_of(data)
    except msgspec.DecodeError as error:
        hint = f"use the cluster's version of kybern, or delete it: kubectl -n {NAMESPACE} delete configmap {NAME}"
        raise UserError(f"the record of reboots cannot be read: {printable(str(error))}", hint) from error


async def _ask(requests: Requests, request: Request) -> State:
    """Send a request, and return the state with the leader's answer."""
    api, text = requests.api, encode(request)

    async def look() -> State | None:
        if (state := state_of(data := await read_record(api, NAME))).answer.id == request.id:
            return state
        if data.get(REQUEST) != text:
            raise UserError("another request has replaced this one", "`kybern requests` shows what is going on")
        return None

    async def withdraw() -> None:
        if (data := await read_record(api, NAME)).get(REQUEST) == text:
            await write_record(api, NAME, {REQUEST: None})
        elif state_of(data).under_way:
            requests.tell(_GOING_ON)

    try:
        async with asyncio.timeout(_ANSWER_TIMEOUT):
            submit = write_record(api, NAME, {REQUEST: text})
            state = await requests.carry_out(submit, look, withdraw, watched_record(api, NAME))
    except TimeoutError:
        hint = "`kybern status` shows whether a master leads, and whether all are upgraded"
        raise UserError(f"no master has answered the request within {_ANSWER_TIMEOUT:.0f} s", hint) from None
    if state.answer.error:
        raise UserError(printable(state.answer.error), printable(state.answer.hint))
    return state


async def _follow(requests: Requests, first: Run) -> None:
    """Report each step of a run of reboots until it ends. Raise UserError unless all machines were rebooted."""
    reported_lines: set[str] = set()

    async def look() -> Run | None:
        run = state_of(await read_record(requests.api, NAME)).run if reported_lines else first
        if run is None or run.id != first.id:
            # The run's record is gone. A result with another id ends the wait, and is reported as an error below.
            return msgspec.structs.replace(first, id="")
        for line in (line for line in _lines(run) if line not in reported_lines):
            reported_lines.add(line)
            requests.tell(line)
        return run if run.stopped or not run.left else None

    async def say_reboots_continue() -> None:
        requests.tell(_GOING_ON)

    run = await requests.carry_out(asyncio.sleep(0), look, say_reboots_continue, watched_record(requests.api, NAME))
    if run.id != first.id:
        raise UserError("these reboots are over, and their record was deleted or replaced")
    if run.left:
        hint = "`kybern cluster reboot --continue` resumes them, and `kybern cluster reboot --cancel` cancels them"
        raise UserError(printable(f"reboots have stopped, because {run.stopped}"), hint)
    if missed := [target.name for target in run.targets if target.outcome != REBOOTED]:
        raise UserError(printable(f"not rebooted: {several(missed, 20)}"))
    requests.tell(f"Rebooted {count(len(run.targets), 'machine')}.")


def _lines(run: Run) -> Iterator[str]:
    """Yield a line for each machine whose turn is over, and one for the current machine."""
    for target in run.targets:
        if target.outcome:
            yield f"{target.name}: {'done' if target.outcome == REBOOTED else f'not rebooted: {target.outcome}'}"
    if run.left:
        yield f"{run.left[0].name}: {progress_of(run)}"


def progress_of(run: Run) -> str:
    """Return a phrase that says how far the reboot of the current machine has got."""
    # While a machine reboots, its note only says that it does not answer, which is expected and so not shown.
    note = f": {run.turn.note}" if run.turn.note and run.turn.phase is not Phase.REBOOTING else ""
    return _PHASES[run.turn.phase] + note
