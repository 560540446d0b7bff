"""What has happened in a run: its story, the counts of what took effect, and the promises that were broken."""

import asyncio
import contextlib
import logging
from collections import Counter

# The counts that are taken from the daemons' logs, by a part of the message.
_LOGGED = {
    "(Deleted)": "trash: kept as Deleted",
    "(Unknown)": "trash: set aside as Unknown",
    "(Unverified)": "trash: set aside as Unverified",
    "(Superseded)": "trash: set aside as Superseded",
}


class History(logging.Handler):
    def __init__(self):
        super().__init__()
        self.story = []
        self.effects = Counter[str]()
        self.violations = []
        # How often a daemon, a machine or the store has failed.
        self.faults = 0
        self._awaited = ""
        self._left = 0
        self._reached = asyncio.Event()
        self._time = asyncio.get_running_loop().time

    def tell(self, text):
        self.story.append(f"{self._time():7.2f} {text}")

    def did(self, effect, detail=""):
        self.effects[effect] += 1
        self.tell(f"{effect} {detail}")

    def violate(self, text):
        """The text begins with the promise and a colon. Raising an error here would only reach a daemon."""
        self.violations.append(text)
        self.tell(f"VIOLATION {text}")

    def emit(self, record):
        message = record.getMessage()
        self.tell(f"    log: {message}")
        self.effects.update(effect for words, effect in _LOGGED.items() if words in message)
        if record.levelno >= logging.ERROR:
            self.violate(f"error in a daemon: {self.format(record)}")

    def count(self, kind):
        """Note a daemon's "call" to its disk or the API, or a change of a "volume"."""
        if kind == self._awaited:
            self._left -= 1
            if self._left == 0:
                self._reached.set()

    def count_call(self):
        """Returns whether the daemon has to wait, because it is the scenario's turn."""
        self.count("call")
        return self._reached.is_set()

    async def after(self, kind, count, within):
        """Return once so many things of a kind have been counted."""
        self._awaited, self._left = kind, count
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within):
                await self._reached.wait()
        self._awaited = ""
        self._reached.clear()
