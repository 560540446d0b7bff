"""Waits for a condition: calls a check, and calls it again when a watch reports a change. All commands wait this way.

`until` is the entry point. The check is the caller's coroutine `look`, and a `Watched` names the API objects whose
changes may alter its result.

A check may read its objects through `Watched`. If the watch has just delivered a change, the check gets the watch's
objects, which saves a round trip. Every other check asks the API, so a watch that breaks or is refused costs only time.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from cli.shared.retrying import is_transient
from kybern.api.errors import StatusError
from kybern.api.resources import Resource
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document

T = TypeVar("T")

# The seconds between two checks of a condition that has no watch, and the longest and shortest time with a watch.
POLL_INTERVAL = 0.25
MAX_INTERVAL = 5.0
_MIN_INTERVAL = 0.02
_WATCH_SILENCE = 300.0
# The reasons of a waiting container for which a command gives up, because waiting longer does not help.
HOPELESS = ("ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName", "CreateContainerConfigError")


@dataclass
class Watched:
    """The API objects whose changes may end a wait. It serves one wait at a time, and its methods raise StatusError."""

    api: ObjectsClient
    resource: Resource
    namespace: str = ""
    name: str = ""
    labels: str = ""

    def __post_init__(self) -> None:
        # By name, the objects of the list at which the watch begins, with all changes since.
        self._objects: dict[str, Document] = {}
        # The resource version of that list. It is None while there is no list that a watch could begin at.
        self._listed_at: int | None = None
        # `_has_news`: the watch has delivered a change since the last check began. `_is_current`: it had done so when
        # the present check began, which therefore reads `_objects` instead of asking the API.
        self._has_news = self._is_current = False

    async def documents(self) -> list[Document]:
        """Return the objects, each with its `kind`."""
        if self._is_current:
            return list(self._objects.values())
        return list((await self._list()).values())

    async def find(self, name: str) -> Document | None:
        """Return one of the objects, or None if it does not exist."""
        return self._objects.get(name) if self._is_current else await self.api.find(self.resource, name, self.namespace)

    async def _list(self) -> dict[str, Document]:
        fields = f"metadata.name={self.name}" if self.name else ""
        listed = await self.api.list(self.resource, self.namespace, labels=self.labels, fields=fields)
        documents = ({**msgspec.json.decode(item), "kind": self.resource.kind} for item in listed.items)
        objects = {document["metadata"]["name"]: document for document in documents}
        if self._listed_at is None:
            self._objects, self._listed_at = dict(objects), listed.revision
        return objects

    def begin_look(self) -> None:
        """Decide whether the next check reads the watch's objects or asks the API.

        It reads them only right after the watch has delivered a change. A watch that has silently broken would
        otherwise hide every later change.
        """
        self._is_current, self._has_news = self._has_news, False

    async def follow(self, changed: asyncio.Event) -> None:
        """Keep the objects up to date and set `changed`, until the API ends the watch."""
        try:
            if self._listed_at is None:
                await self._list()
                # The objects may have changed between the last check and this list.
                self._has_news = True
                changed.set()
            query = {"fieldSelector": f"metadata.name={self.name}"} if self.name else {"labelSelector": self.labels}
            query |= {"watch": "true", "resourceVersion": str(self._listed_at)}
            async with aclosing(self.api.stream(path(self.resource, self.namespace), query, _WATCH_SILENCE)) as chunks:
                rest = b""
                async for chunk in chunks:
                    *lines, rest = (rest + chunk).split(b"\n")
                    if not all(map(self._take_event, filter(None, lines))):
                        return
                    changed.set()
        finally:
            self.forget()

    def _take_event(self, line: bytes) -> bool:
        """Apply an event to the objects. Return False for an error, after which the watch has to begin anew."""
        try:
            event = msgspec.json.decode(line, type=_Event)
            name = event.object["metadata"]["name"]
        except (msgspec.DecodeError, KeyError):
            return False
        if event.type == "DELETED":
            self._objects.pop(name, None)
        else:
            self._objects[name] = {**event.object, "kind": self.resource.kind}
        self._has_news = True
        return True

    def forget(self) -> None:
        """Make the next check ask the API, because no watch keeps the objects up to date."""
        self._listed_at, self._has_news, self._is_current = None, False, False


class _Event(msgspec.Struct):
    type: str
    object: Document


async def until(
    look: Callable[[], Awaitable[T | None]], *watched: Watched, timeout: float = math.inf, every: float = 0
) -> T | None:
    """Call `look` until its result is true, and return that result.

    After `timeout` seconds, `look` is called once more, and None is returned if the result is still false. `timeout`
    does not interrupt a call: put `asyncio.timeout` around a wait whose `look` may hang.

    `look` is called whenever a `watched` object changes, and at least once in `every` seconds. Set `every` if the
    result also depends on the time.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + timeout
    interval = every or (MAX_INTERVAL if watched else POLL_INTERVAL)
    changed = asyncio.Event()
    watches: list[asyncio.Task[None]] = []

    def begin_look() -> Awaitable[T | None]:
        for each in watched:
            each.begin_look()
        return look()

    for each in watched:
        each.forget()
    try:
        while not (result := await begin_look()):
            if now() >= deadline:
                return None
            # Most waits are over at the first check, so the watches start only after that has failed.
            watches = watches or [asyncio.create_task(_watch(each, changed)) for each in watched]
            await _next_change(changed, min(interval, deadline - now()))
        return result
    finally:
        for task in watches:
            task.cancel()
        await asyncio.gather(*watches, return_exceptions=True)


async def all_of(calls: Iterable[Awaitable[object]]) -> None:
    """Await calls concurrently, and raise the error of the first in the list that has failed.

    The error is raised only once all calls have ended, so that none of them is still running during the caller's
    cleanup.
    """
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome


async def _next_change(changed: asyncio.Event, seconds: float) -> None:
    # In a task that cleans up after Ctrl-C, the `asyncio.timeout` of Python 3.11.2 would raise CancelledError.
    timer = asyncio.get_running_loop().call_later(seconds, changed.set)
    try:
        await asyncio.sleep(min(_MIN_INTERVAL, seconds))
        await changed.wait()
    finally:
        timer.cancel()
    changed.clear()


async def _watch(watched: Watched, changed: asyncio.Event) -> None:
    """Keep a watch open until cancelled. While the API refuses or breaks it, set `changed` regularly instead."""
    is_refused = False
    while True:
        try:
            if not is_refused:
                await watched.follow(changed)
        except StatusError as error:
            is_refused = not is_transient(error)
        await asyncio.sleep(POLL_INTERVAL)
        changed.set()
