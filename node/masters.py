"""Discovers the cluster's current masters through the API.

A node's configuration lists the masters that existed when it joined, and all of them may since have been replaced. So
the node reads the Endpoints `kubernetes` and saves the hosts in `data_dir/masters.json` for its next start. The
Endpoints list the REST port; the gRPC port is taken from the configured masters. A server must present a cluster
certificate for its address, so a wrong address only costs an attempt.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from ipaddress import IPv6Address, ip_address
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.coalescing import LARGE_CLUSTER_SIZE, coalesce
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config.addresses import split, split_literal

log = logging.getLogger(__name__)

FILE = "masters.json"
# Seconds between two looks, and for how long one that is not seen any more is still tried: a master that is down is no
# endpoint, and comes back.
_INTERVAL = 60.0
_ADDRESS_TTL = 3600.0
# In a large cluster the interval grows, to keep to this many reads a second.
_READS_PER_SECOND, _MAX_INTERVAL = 20, 250.0


class _Address(msgspec.Struct):
    ip: str


class _Subset(msgspec.Struct):
    addresses: list[_Address] = []


class _Endpoints(msgspec.Struct):
    subsets: list[_Subset] = []


def discovery_interval(nodes: int) -> float:
    """Seconds between two looks, in a cluster of so many nodes."""
    return min(max(_INTERVAL, nodes / _READS_PER_SECOND), _MAX_INTERVAL)


def discovered_addresses(configured: Sequence[str], hosts: Iterable[str]) -> list[str]:
    """Where masters on `hosts` serve gRPC that are none of the configured ones, in order.

    Empty when the configured masters use different ports, because the port of the others is then unknown.
    """
    endpoints = [split(address) for address in configured]
    ports = {port for _, port in endpoints}
    if len(ports) != 1:
        return []
    new = sorted(set(hosts) - {host for host, _ in endpoints})
    port = ports.pop()
    return [f"[{h}]:{port}" if isinstance(ip_address(h), IPv6Address) else f"{h}:{port}" for h in new]


class MasterDiscovery:
    """Tells a client of masters that its configuration does not name. `learn` is given all of these each time."""

    def __init__(
        self,
        configured: Sequence[str],
        data_dir: Path,
        client: Client,
        learn: Callable[[Sequence[str]], Awaitable[None]],
        clock: Clock,
        count_nodes: Callable[[], int] = lambda: 1,
    ) -> None:
        self._count_nodes = count_nodes
        self._configured = configured
        self._file = data_dir / FILE
        self._client = client
        self._learn = learn
        self._clock = clock
        # When each was last an endpoint.
        self._last_seen: dict[str, float] = {}

    def addresses(self) -> list[str]:
        """The configured masters and those that were discovered."""
        return [*self._configured, *self._last_seen]

    async def run(self) -> None:
        """Poll until cancelled, starting with the masters that an earlier process saved."""
        self._last_seen = dict.fromkeys(self._load(), self._clock.monotonic())
        await self._learn(list(self._last_seen))
        while True:
            try:
                await self.refresh()
            except (StatusError, msgspec.MsgspecError, ValueError) as error:
                log.debug("the API's own endpoints cannot be read now: %s", error)
            await asyncio.sleep(discovery_interval(self._count_nodes()))
            if self._count_nodes() > LARGE_CLUSTER_SIZE:
                await coalesce(self._clock)

    async def refresh(self) -> None:
        """Look once.

        Raises:
            StatusError: when the API fails.
            ValueError, msgspec.MsgspecError: when what it says makes no sense.
        """
        document = await self._client.get(resources.ENDPOINTS, "kubernetes", "default")
        endpoints = msgspec.json.decode(document, type=_Endpoints)
        hosts = [address.ip for subset in endpoints.subsets for address in subset.addresses]
        now, before = self._clock.monotonic(), sorted(self._last_seen)
        self._last_seen |= dict.fromkeys(discovered_addresses(self._configured, hosts), now)
        self._last_seen = {address: at for address, at in self._last_seen.items() if now - at < _ADDRESS_TTL}
        if sorted(self._last_seen) != before:
            log.info("masters that the configuration does not name: %s", ", ".join(sorted(self._last_seen)) or "none")
            self._save()
        # Each time: in the middle of an exchange of the certificate nothing is learnt.
        await self._learn(sorted(self._last_seen))

    def _load(self) -> list[str]:
        try:
            saved = msgspec.json.decode(self._file.read_bytes(), type=list[str])
            for address in saved:
                split_literal(address)
        except FileNotFoundError:
            return []
        except (OSError, ValueError, msgspec.MsgspecError) as error:
            log.warning("%s cannot be read and will be rewritten: %s", self._file, error)
            return []
        return [address for address in saved if address not in self._configured]

    def _save(self) -> None:
        """For the next start; without it, that one knows those of the configuration."""
        try:
            atomic_file.write(self._file, msgspec.json.encode(sorted(self._last_seen)), mode=0o644)
        except OSError as error:
            log.warning("%s cannot be written: %s", self._file, error)
