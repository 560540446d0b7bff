"""What all writers of firewall rules share: when to write, how to retry, and how to find an object that is refused."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Collection, Sequence

from typing_extensions import override

from kybern.backoff import Backoff
from kybern.clock import Clock
from kybern.key import Key
from kybern.sync_loop import SyncLoop
from node.network.linux.commands import RoutingError

log = logging.getLogger(__name__)

# Changes that come together are written together: what a rolling update does within this many seconds is one write.
BATCH = 0.02
# A firewall reload is several commands; one repair follows them all.
REPAIR_DELAY = 0.1
# A write that races with another program fails once; that is no news for the node's status.
_FAILURES_UNTIL_REPORTED = 2
# Seconds after which a refused object is tried again although it has not changed.
QUARANTINE_TIMEOUT = 300.0


class RuleSyncLoop(SyncLoop):
    """A `SyncLoop` for firewall rules, which reports lasting failures in `problem`."""

    def __init__(self, subject: str, clock: Clock) -> None:
        """`subject` names the rules in messages."""
        super().__init__(clock, batch=BATCH)
        # Why the rules are not up to date; empty when they are.
        self.problem = ""
        self._subject = subject
        # Since when a change has waited for the next write, and since when writes have been tried without success.
        self._changed_at = self._tried_since = math.inf

    @override
    def changed(self) -> None:
        self._changed_at = min(self._changed_at, self._clock.monotonic())
        super().changed()

    def delay(self) -> float:
        """The seconds for which the oldest change or repair has not been written; 0 if the rules are up to date."""
        return max(0.0, self._clock.monotonic() - min(self._changed_at, self._tried_since))

    def repair(self) -> None:
        """Compare everything soon: another program may have changed the rules."""
        self.resync_within(REPAIR_DELAY)

    async def keep_written(
        self, write: Callable[[bool], Awaitable[None]], interval: float, max_duty_cycle: float
    ) -> None:
        """Call `write(full)` as `run` does, until cancelled. It raises RoutingError to be called again."""
        backoff = Backoff(base=0.5, cap=30.0)

        async def sync(full: bool) -> None:
            self._tried_since = min(self._tried_since, self._changed_at, self._clock.monotonic())
            self._changed_at = math.inf
            await write(full)
            self.problem, self._tried_since = "", math.inf

        def on_error(error: RoutingError, wait: float) -> None:
            if backoff.failures >= _FAILURES_UNTIL_REPORTED:
                self.problem = f"{self._subject} cannot be written: {error}"
            log.warning("%s are not up to date: %s; trying again in %.1f s", self._subject, error, wait)

        await self.run(
            sync,
            retry_on=(RoutingError,),
            on_error=on_error,
            backoff=backoff,
            interval=interval,
            max_duty_cycle=max_duty_cycle,
        )


class Quarantine:
    """The objects whose rules the packet filter refuses. One transaction holds all rules, so these are left out."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._refused: dict[Key, tuple[str, float]] = {}

    def reason(self, key: Key) -> str:
        """Why the object is left out; empty when it is not."""
        return self._refused.get(key, ("", 0.0))[0]

    def release(self, key: Key) -> None:
        """Try the object again, because it has changed."""
        self._refused.pop(key, None)

    def release_expired(self) -> list[Key]:
        """Release those that have waited long enough, and return them: the host may have been fixed."""
        now = self._clock.monotonic()
        expired = [key for key, (_, until) in self._refused.items() if until <= now]
        for key in expired:
            self.release(key)
        return expired

    async def find(self, suspects: Collection[Key], check: Callable[[Sequence[Key]], Awaitable[None]]) -> list[Key]:
        """Bisect for the suspects that a dry run refuses, and quarantine them.

        Raises:
            RoutingError: when the dry run fails without any of them, so that no object is to blame.
        """
        if not suspects:
            return []
        await check(())
        refused: list[Key] = []
        pending = [sorted(suspects)]
        while pending:
            keys = pending.pop()
            try:
                await check(keys)
            except RoutingError as error:
                if len(keys) > 1:
                    pending += [keys[: len(keys) // 2], keys[len(keys) // 2 :]]
                    continue
                reason = f"the packet filter refuses its rules: {str(error)[:300]}"
                self._refused[keys[0]] = (reason, self._clock.monotonic() + QUARANTINE_TIMEOUT)
                refused += keys
        return refused
