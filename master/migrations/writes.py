"""Carries out a migration's writes so that one which the API refuses holds up no other."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from kybern.api.errors import Reason, StatusError


async def attempt_all(writes: Iterable[Callable[[], Awaitable[object]]]) -> None:
    """Try each write, and then raise the first StatusError. An object that has gone meanwhile is no error."""
    failures = []
    for write in writes:
        try:
            await write()
        except StatusError as error:
            failures += [error] if error.reason != Reason.NOT_FOUND else []
    if failures:
        raise failures[0]
