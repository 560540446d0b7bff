"""Asks the CA twice a day whether certificates must be renewed early, as before a revocation (RFC 9773)."""

from __future__ import annotations

import asyncio
import importlib
import logging
from collections.abc import Awaitable, Callable, Collection

from kybern.config.models import Acme
from master.controllers.network.acme.schedule import DAY, AcmeError

log = logging.getLogger(__name__)

_INTERVAL = DAY / 2
_RETRY_INTERVAL = 3600.0
# Orders wait while the CA is asked, so a round is cut into parts.
_AT_ONCE = 20


class RenewalInfo:
    """Goes through all hosts in rounds. `chain_of` reads a host's certificate."""

    def __init__(self, chain_of: Callable[[str], Awaitable[bytes]]) -> None:
        self._chain_of = chain_of
        self._unasked: list[str] = []
        # In seconds since the epoch.
        self.next_time = 0.0

    async def urgent(self, hosts: Collection[str], settings: Acme, now: float) -> dict[str, float]:
        """Ask about some of the hosts, if that is due. Return the times of the renewals before the next round."""
        # A clock that was ahead must not end the rounds.
        if now < self.next_time <= now + _INTERVAL:
            return {}
        unasked = [host for host in self._unasked if host in hosts] or sorted(hosts)
        chains = {host: await self._chain_of(host) for host in unasked[:_AT_ONCE]}
        times, error = await _ask(settings, chains) if chains else ({}, None)
        # A host at which the CA has failed waits for the next round, or it could hold up the others for ever.
        self._unasked = [host for host in unasked if host not in times]
        if error is not None:
            log.warning("no renewal information from %s: %s", settings.directory, error)
        pause = 0.0 if error is None else _RETRY_INTERVAL
        self.next_time = now + (pause if self._unasked else _INTERVAL)
        return {host: time for host, time in times.items() if time < now + _INTERVAL}


async def _ask(settings: Acme, chains: dict[str, bytes]) -> tuple[dict[str, float], AcmeError | None]:
    await asyncio.to_thread(importlib.import_module, f"{__package__}.protocol")
    from master.controllers.network.acme import protocol  # noqa: PLC0415 - not loaded while unused

    return await protocol.renewal_times(settings, chains)
