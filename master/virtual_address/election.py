"""Decides which master has the virtual address. Writes the Lease `kube-system/kybern-virtual-address`.

A renewal passes through this master's own API server and a majority of the store, so only a master that serves can keep
the address. Each renewal lets the address live a little longer, and never until another master can have the Lease.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable

from kybern import reasons
from kybern.api.reporting import brief
from kybern.bootstrap.health_checks import VIRTUAL_ADDRESS_LEASE
from kybern.client.interface import Client
from kybern.client.leader import LeaderElector, Leadership
from kybern.client.store import StoreClient
from kybern.clock import Clock
from kybern.findings import Finding, Next
from kybern.key import Key
from kybern.problems import problems
from master.virtual_address.helper import Helper

log = logging.getLogger(__name__)

LEASE = Key(*VIRTUAL_ADDRESS_LEASE)
# The others notice within one interval that the Lease has ended: they take over within 4 s of the last renewal.
LEASE_DURATION = 3.0
RENEW_INTERVAL = 0.5
# The kernel keeps the address for 2 s, and a leader stops a fifth of the duration before the Lease ends.
_MIN_REMAINING = 2.0 - LEASE_DURATION / 5
_HOLD_INTERVAL = 0.25
_RETRY_INTERVAL = 2.0
# A hung predecessor may have the address for a moment longer; only after this long is a refusal a problem.
_REFUSED_TIMEOUT = 5.0
# Longer than the longest pause between two attempts.
_PROBLEM_TTL = 40.0


class _StepDownError(Exception):
    """Another master should try."""


class Election:
    """One master's part. `problem` says why this master cannot have the address; `report` is told of each new one."""

    def __init__(
        self,
        address: str,
        name: str,
        client: Client,
        clock: Clock,
        *,
        ready: Callable[[], bool],
        report: Callable[[str], None],
        store: StoreClient | None = None,
    ) -> None:
        self._address = address
        self._clock = clock
        self._ready = ready
        self._report = report
        self._elector = LeaderElector(
            client, LEASE, name, clock, duration=LEASE_DURATION, renew=RENEW_INTERVAL, store=store
        )
        self.problem = ""

    def note(self, problem: str) -> None:
        """Set `problem`."""
        if problem:
            cause = f"This master cannot take the virtual address {self._address}: {brief(problem)}."
            step = Next("Correct that, choose another address, or remove it", "kybern config unset virtual_address")
            # Not resolved by the next check: that passes although another machine has the address.
            problems().report(
                Finding(reasons.VIRTUAL_ADDRESS_FAILED, cause, step), after=_REFUSED_TIMEOUT, ttl=_PROBLEM_TTL
            )
        if problem and problem != self.problem:
            self._report(problem)
        self.problem = problem

    async def run(self, helper: Helper) -> None:
        """Take part until cancelled.

        Raises:
            OSError: when the helper fails.
        """
        while True:
            if (answer := await helper.ask(f"check {self._address}")) != "ok":
                self.note(answer)
            elif self._ready():
                self.note("")
                with contextlib.suppress(_StepDownError):
                    await self._elector.run(lambda leadership: self._hold(helper, leadership))
            await asyncio.sleep(_RETRY_INTERVAL)

    async def _hold(self, helper: Helper, leadership: Leadership) -> None:
        worked, held_until, holding = self._clock.monotonic(), 0.0, False
        try:
            while self._ready():
                now = self._clock.monotonic()
                deadline = now + leadership.remaining - _MIN_REMAINING
                # Once for each renewal of the Lease.
                if deadline > max(now, held_until + _HOLD_INTERVAL):
                    answer = await helper.ask(f"hold {self._address} {deadline:.3f}")
                    if answer == "ok":
                        if not holding:
                            log.info("this master answers for the virtual address %s", self._address)
                        worked, held_until, holding = now, deadline, True
                    elif answer != "late" and now - worked > _REFUSED_TIMEOUT:
                        self.note(answer)
                        break
                await asyncio.sleep(_HOLD_INTERVAL)
        finally:
            # Before the Lease is given up. If the helper is stuck, the kernel does it.
            with contextlib.suppress(OSError):
                async with asyncio.timeout(1.0):
                    await helper.ask("release")
        raise _StepDownError
