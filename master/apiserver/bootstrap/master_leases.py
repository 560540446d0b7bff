"""Tracks live masters. Each holds a key under /kybern/masters/ that expires with its store lease."""

from __future__ import annotations

import asyncio
import ipaddress
import logging
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from kybern.client.store import Put, StoreClient, StoreRefusedError, StoreUnavailableError, prefix_end
from kybern.clock import until_tick
from master.apiserver.bootstrap.store_latency import StoreLatency
from master.storage import keys

log = logging.getLogger(__name__)

# The lease duration and the renewal interval, in seconds.
TTL = 6
RENEW_INTERVAL = 2.0


class Address(NamedTuple):
    """Where a master serves the REST API."""

    host: str
    port: int


class MasterLease:
    """Keeps this master's key."""

    def __init__(self, store: StoreClient, name: str, address: str) -> None:
        self._store = store
        self._key = keys.MASTERS + name.encode()
        self._address = address.encode()
        self._lease = 0
        self._latency = StoreLatency(name)

    async def run(self) -> None:
        """Renew until cancelled, then take the key away."""
        now = asyncio.get_running_loop().time
        try:
            while True:
                began = now()
                try:
                    await self._renew()
                except (StoreUnavailableError, StoreRefusedError) as error:
                    log.warning("cannot renew this master's registration: %s", error)
                    self._lease = 0
                else:
                    self._latency.add(now() - began)
                await asyncio.sleep(until_tick(RENEW_INTERVAL))
        finally:
            await self._leave()

    async def _renew(self) -> None:
        if self._lease and await self._store.lease_keep_alive(self._lease):
            return
        # The first time, or after we were stopped or cut off for longer than the lease.
        self._lease = await self._store.lease_grant(TTL)
        await self._store.txn((), [Put(self._key, self._address, self._lease, reserve=True)])

    async def _leave(self) -> None:
        if self._lease:
            try:
                async with asyncio.timeout(1.0):
                    await self._store.lease_revoke(self._lease)
            except (StoreUnavailableError, StoreRefusedError, TimeoutError) as error:
                log.info("cannot deregister this master; its lease will expire: %s", error)


def is_reachable(host: str) -> bool:
    """Whether pods can be sent there: endpoints must not lie on loopback, where masters of a single host may listen."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return not (address.is_loopback or address.is_unspecified or address.is_link_local)


async def list_masters(store: StoreClient) -> dict[str, str]:
    """The living masters' names, each with the `host:port` of its REST API.

    Raises:
        StoreUnavailableError: when the store does not answer.
    """
    page = await store.range(keys.MASTERS, prefix_end(keys.MASTERS))
    return {
        pair.key.removeprefix(keys.MASTERS).decode(errors="replace"): pair.value.decode(errors="replace")
        for pair in page.items
    }


def endpoint_addresses(registered: Iterable[str]) -> Sequence[Address]:
    """The masters' addresses in order, without those that endpoints cannot have."""
    addresses = set()
    for address in registered:
        host, _, port = address.rpartition(":")
        if port.isdecimal() and is_reachable(host.strip("[]")):
            addresses.add(Address(host.strip("[]"), int(port)))
    return sorted(addresses)
