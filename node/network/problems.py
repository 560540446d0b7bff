"""Says on an object which of its rules this node leaves out. Writes events, which `kybern why` reads."""

from __future__ import annotations

import asyncio
import logging

from kybern.api.types.base import Object
from kybern.api.types.network import RULES_APPLIED, RULES_REFUSED, RULES_REFUSED_INTERVAL
from kybern.client.events import WARNING, EventRecorder
from kybern.key import Key

log = logging.getLogger(__name__)


class ObjectProblems:
    """The current problems of objects. Without a recorder they are only logged."""

    def __init__(self, events: EventRecorder | None = None) -> None:
        self._events = events
        # By kind and key: the object, and what each part of the node has to say about it.
        self._current: dict[tuple[str, Key], tuple[Object, dict[str, str]]] = {}

    def report(self, part: str, about: Object, message: str) -> None:
        """Set what one part has to say; an empty message says that it leaves nothing out."""
        identity = (about.kind, about.key)
        if not message and identity not in self._current:
            return
        previous, messages = self._current.pop(identity, (about, {}))
        before = _text(messages) if previous.uid == about.uid else ""
        messages[part] = message
        text = _text(messages)
        if text:
            self._current[identity] = (about, messages)
        if text and text != before:
            log.warning("%s %s: %s", about.kind, about.key, text)
            self.warn(about, text)
        elif before and not text and self._events is not None:
            self._events.record(about, RULES_APPLIED, "all of its rules are in force")

    def forget(self, kind: str, key: Key) -> None:
        """The object is gone."""
        self._current.pop((kind, key), None)

    async def run(self) -> None:
        """Repeat the events until cancelled: they expire, and an old one counts as solved."""
        while True:
            await asyncio.sleep(RULES_REFUSED_INTERVAL)
            for about, messages in self._current.values():
                self.warn(about, _text(messages))

    def warn(self, about: Object, text: str) -> None:
        """Record one event, which is not repeated."""
        if self._events is not None:
            self._events.record(about, RULES_REFUSED, text, type=WARNING)


def _text(messages: dict[str, str]) -> str:
    return "; ".join(sorted(set(messages.values()) - {""}))
