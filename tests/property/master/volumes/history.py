"""What has happened in a run: its story, the counts of what took effect, and the writes that must survive."""

import asyncio
import contextlib
import itertools
import logging
from collections import Counter

# The counts that are taken from the daemons' logs, by a part of the message.
_LOGGED = {
    "its time in the trash is over": "trash: expired",
    "its disk is short of room": "trash: purged for room",
    "an administrator has asked for it": "trash: purged by hand",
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
        # By the name of a file that a pod has written, the uid of its claim.
        self._writes = {}
        self.deleted_claims = set()
        self._numbers = itertools.count(1)
        self._awaited = ""
        self._left = 0
        self._reached = asyncio.Event()
        self._time = asyncio.get_running_loop().time

    def tell(self, text):
        self.story.append(f"{self._time():7.2f} {text}")

    def emit(self, record):
        message = record.getMessage()
        self.tell(f"    log: {message}")
        self.effects.update(effect for words, effect in _LOGGED.items() if words in message)
        if record.levelno >= logging.ERROR:
            self.violations.append(f"a daemon has logged an error: {self.format(record)}")

    def write(self, claim_uid, directory):
        name = f"w{next(self._numbers)}"
        (directory / name).touch()
        self._writes[name] = claim_uid
        self.effects["write"] += 1
        self.tell(f"    {name} is written to {directory}")

    def give_up(self, claim_uid, names):
        """The owner of a claim has agreed to lose these files."""
        self._writes = {name: uid for name, uid in self._writes.items() if uid != claim_uid or name not in names}

    def owed(self):
        """The files that must survive."""
        return {name for name, uid in self._writes.items() if uid not in self.deleted_claims}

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
