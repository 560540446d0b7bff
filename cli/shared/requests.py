"""Submits, follows and withdraws requests for long work, such as backups and reboots, which the masters carry out.

A request here is no HTTP request, but an order that a command leaves in an API object. The leading master does the work
and writes the result into an object that the command watches. A record is a ConfigMap in kube-system that holds such
requests and their results. Each kind of work has a module that knows its format and calls `Requests.carry_out`, such as
`cli.cluster.reboots` and `cli.data.backups.backup_requests`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from cli.shared.reporting import Report
from cli.shared.retrying import API_TIMEOUT, is_transient, retried
from cli.shared.waiting import Watched, until
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import ConfigMap, decode
from kybern.client.objects import ObjectsClient, path
from kybern.errors import UserError

T = TypeVar("T")

# Seconds. A master that goes down may never answer a read.
_READ_TIMEOUT = 10.0
_SYSTEM = "kube-system"


class ApiUnavailableError(UserError):
    """The API does not answer, so a request can be neither followed nor withdrawn."""


@dataclass(frozen=True, slots=True)
class Requests:
    """Submits a request, and waits for its result. `tell` gets lines for the user.

    The API may be unavailable for `patience` seconds. Methods raise UserError, or StatusError when the API refuses.
    """

    api: ObjectsClient
    tell: Report
    patience: float = API_TIMEOUT

    async def carry_out(
        self,
        submit: Awaitable[None],
        look: Callable[[], Awaitable[T | None]],
        withdraw: Callable[[], Awaitable[None]],
        watched: Watched,
    ) -> T:
        """Submit a request, and call `look` until it returns a result other than None. Return that result.

        `watched` is the object to which the masters write the result. If the command ends first, as by Ctrl-C, its
        timeout or an error, `withdraw` is called, which cancels the work or tells the user that it continues.
        """
        results: list[T] = []

        async def has_result() -> bool:
            if (result := await self.with_retries(look)) is not None:
                results.append(result)
            return bool(results)

        try:
            await submit
            await until(has_result, watched)
        except ApiUnavailableError:
            # A withdrawal would need the API too, so none is tried.
            raise
        except (UserError, StatusError, asyncio.CancelledError):
            with contextlib.suppress(StatusError):
                await withdraw()
            raise
        return results[0]

    async def with_retries(self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call while the API or a node is unavailable, and say why."""
        try:
            return await retried(call, self.tell, self.patience)
        except StatusError as error:
            if not is_transient(error):
                raise
            raise ApiUnavailableError(error.message, "the work may continue; see `kybern requests`") from error


async def read_record(api: ObjectsClient, name: str) -> Mapping[str, str]:
    """Read the data of a ConfigMap in kube-system that holds requests. The data is empty if it does not exist."""
    try:
        where = path(resources.CONFIG_MAPS, _SYSTEM, name)
        return decode(await api.ask("GET", where, {}, seconds=_READ_TIMEOUT), ConfigMap).data
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        return {}


def watched_record(api: ObjectsClient, name: str) -> Watched:
    """Return a `Watched` for a ConfigMap in kube-system, with which to wait for the answer to a request."""
    return Watched(api, resources.CONFIG_MAPS, _SYSTEM, name)


async def write_record(api: ObjectsClient, name: str, values: Mapping[str, str | None]) -> None:
    """Set keys of a ConfigMap in kube-system, and create it if it is missing. A value of None removes the key."""
    try:
        await api.patch(resources.CONFIG_MAPS, name, {"data": values}, _SYSTEM)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND or not any(values.values()):
            raise
        try:
            body = msgspec.json.encode({"metadata": {"name": name}, "data": values})
            await api.ask("POST", path(resources.CONFIG_MAPS, _SYSTEM), {}, body)
        except StatusError as refusal:
            if refusal.reason != Reason.ALREADY_EXISTS:
                raise
            await write_record(api, name, values)
