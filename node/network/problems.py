"""Says on an object which of its rules this node leaves out. Writes events, which `kybern why` reads."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from kybern.api.types.base import Object, ObjectMeta
from kybern.api.types.network import FAULT_OF_NODE, RULES_APPLIED, RULES_REFUSED, RULES_REFUSED_INTERVAL
from kybern.client.events import WARNING, EventRecorder
from kybern.key import Key

log = logging.getLogger(__name__)

# Seconds in which the parts of a restarted agent report again what still holds.
_SETTLING_TIME = 15.0
# Changes within this many seconds are saved together.
_SAVE_DELAY = 1.0


class _Problem(NamedTuple):
    text: str
    of_node: bool


class ObjectProblems:
    """The current problems of objects. Without a recorder they are only logged.

    `file` names the objects that have one, so that the next agent can end the problems that it does not find again.
    """

    def __init__(self, events: EventRecorder | None = None, file: Path | None = None) -> None:
        self._events = events
        self._file = file
        # By kind and key: the object, and what each part of the node has to say about it.
        self._current: dict[tuple[str, Key], tuple[Object, dict[str, _Problem]]] = {}
        self._changed = asyncio.Event()

    def report(self, part: str, about: Object, message: str, *, of_node: bool = False) -> None:
        """Set what one part has to say; an empty message says that it leaves nothing out.

        `of_node` says that the fault is the node's, so that a change of the object is no remedy.
        """
        identity = (about.kind, about.key)
        if not message and identity not in self._current:
            return
        previous, problems = self._current.pop(identity, (about, {}))
        before = _joined(problems).text if previous.uid == about.uid else ""
        problems[part] = _Problem(message, of_node)
        text, of_node = _joined(problems)
        if text:
            self._current[identity] = (about, problems)
        if text == before:
            return
        self._changed.set()
        if text:
            log.warning("%s %s: %s", about.kind, about.key, text)
            self.warn(about, text, of_node=of_node)
        else:
            self._end(about)

    def forget(self, kind: str, key: Key) -> None:
        """The object is gone."""
        if self._current.pop((kind, key), None) is not None:
            self._changed.set()

    async def run(self) -> None:
        """Repeat the events until cancelled: they expire, and an old one counts as solved."""
        async with asyncio.TaskGroup() as tasks:
            if self._file is not None:
                tasks.create_task(self._keep_file(self._file), name="refused objects")
            while True:
                await asyncio.sleep(RULES_REFUSED_INTERVAL)
                for about, problems in self._current.values():
                    text, of_node = _joined(problems)
                    self.warn(about, text, of_node=of_node)

    def warn(self, about: Object, text: str, *, of_node: bool) -> None:
        """Record one event, which is not repeated."""
        if self._events is not None:
            annotations = {FAULT_OF_NODE: "true"} if of_node else None
            self._events.record(about, RULES_REFUSED, text, type=WARNING, annotations=annotations)

    def _end(self, about: Object) -> None:
        if self._events is not None:
            self._events.record(about, RULES_APPLIED, "all of its rules are in force")

    async def _keep_file(self, file: Path) -> None:
        if earlier := _load(file):
            await asyncio.sleep(_SETTLING_TIME)
            for about in earlier:
                if (about.kind, about.key) not in self._current:
                    self._end(about)
            self._changed.set()
        while True:
            await self._changed.wait()
            await asyncio.sleep(_SAVE_DELAY)
            self._changed.clear()
            _save(file, [_named(about) for about, _ in self._current.values()])


def _load(file: Path) -> list[Object]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=list[Object])
    except (OSError, msgspec.MsgspecError):
        return []


def _save(file: Path, objects: list[Object]) -> None:
    """A file that is lost or damaged only leaves events to expire, so it is not synced."""
    with contextlib.suppress(OSError):
        file.write_bytes(msgspec.json.encode(objects))


def _named(about: Object) -> Object:
    metadata = ObjectMeta(name=about.name, namespace=about.namespace, uid=about.uid)
    return Object(api_version=about.api_version, kind=about.kind, metadata=metadata)


def _joined(problems: Mapping[str, _Problem]) -> _Problem:
    present = [problem for problem in problems.values() if problem.text]
    return _Problem("; ".join(sorted({each.text for each in present})), all(each.of_node for each in present))
