"""Asks HAProxy whether it accepts a configuration, and finds the parts that it does not."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from node.network.linux.commands import RoutingError, run_tool
from node.proxy.ingress.haproxy.files import ConfigDirectory
from node.proxy.ingress.haproxy.process import PROGRAM

T = TypeVar("T")


async def validate(folder: ConfigDirectory, text: str) -> str:
    """Why HAProxy refuses a configuration; empty if it accepts it."""
    path = await asyncio.to_thread(folder.trial, text)
    try:
        await run_tool("", PROGRAM, "-C", str(folder.path), "-c", "-f", str(path), package=PROGRAM)
    except RoutingError as error:
        return str(error)
    return ""


async def bisect_rejected(items: Sequence[T], check: Callable[[Sequence[T]], Awaitable[str]]) -> dict[T, str]:
    """The items to leave out so that `check` has no complaint about the rest, each with its complaint.

    One culprit costs about 2 log n checks. Of two items that fail only together, the later one is left out.

    Raises:
        RoutingError: when `check` complains without any item, so that none is to blame.
    """
    accepted: list[T] = []
    refused: dict[T, str] = {}

    async def add(group: Sequence[T]) -> None:
        error = await check([*accepted, *group])
        if not error:
            accepted.extend(group)
            return
        if len(group) == len(items) and (baseline := await check([])):
            raise RoutingError(baseline)
        if len(group) == 1:
            refused[group[0]] = error
            return
        await add(group[: len(group) // 2])
        await add(group[len(group) // 2 :])

    await add(items)
    return refused
