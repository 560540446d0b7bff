"""Follows the cluster's masters through the API.

A node's configuration lists the masters that existed when it joined, and all of them may since have been replaced. So
the agent follows the EndpointSlice of the Service `kubernetes`, and saves the masters in `data_dir/masters.json`, for
its next start and for the host's commands. A server must present a cluster certificate for its address, so a wrong
address only costs an attempt.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec

from kybern import atomic_file
from kybern.api.records.nodes import machines
from kybern.api.syntax import ip
from kybern.api.types import EndpointSlice
from kybern.client.informer import Informer
from kybern.clock import until_tick
from kybern.config import agent_files
from kybern.config.addresses import split
from kybern.config.models import NodeConfig
from node.kept_files import RESTORE_INTERVAL, stamp

log = logging.getLogger(__name__)


def current_masters(configured: Sequence[str], known: Sequence[str], api: EndpointSlice) -> list[str]:
    """The masters' gRPC addresses, given those known so far and the slice of the API's Service. Pure.

    The slice has only the REST port. The gRPC port is that of the configured masters; if they differ in it, nothing is
    learnt.
    """
    ports, hosts = {split(address)[1] for address in configured}, machines.master_addresses([api])
    if len(ports) != 1 or not hosts:
        return list(known)
    port = ports.pop()
    listed = {f"[{host}]:{port}" if host.version == 6 else f"{host}:{port}" for host in hosts}
    members = map(ip.parse_address, api.metadata.annotations.get(machines.MASTERS_ANNOTATION, "").split(","))
    # Unless every master is a member of the store, one that is only down cannot be told from one that was removed.
    return sorted(listed if hosts.issubset(members) else listed.union(known or configured))


class MasterDiscovery:
    """Tells a client of the current masters. `learn` is given all of them each time."""

    def __init__(
        self, config: NodeConfig, slices: Informer[EndpointSlice], learn: Callable[[Sequence[str]], Awaitable[None]]
    ) -> None:
        self._configured = config.masters
        self._file = config.data_dir / agent_files.MASTERS_FILE
        self._learn = learn
        self._masters = self._saved = agent_files.learned_masters(config.data_dir)
        self._stamp = stamp(self._file)
        self._slices = slices
        self._changed = asyncio.Event()
        slices.on_change(self._on_slice)

    def addresses(self) -> list[str]:
        """The current masters, and then the configured ones."""
        return list(dict.fromkeys([*self._masters, *self._configured]))

    async def start(self) -> None:
        """Pass on the masters that an earlier process saved; before the first call to the API."""
        await self._learn(self._masters)

    async def run(self) -> None:
        """Follow the API until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(until_tick(RESTORE_INTERVAL)):
                    await self._changed.wait()
            if self._changed.is_set():
                await self._follow()
            if self._masters and (self._masters != self._saved or stamp(self._file) != self._stamp):
                await self._save(self._masters)

    async def _follow(self) -> None:
        self._changed.clear()
        if (api := self._slices.get(machines.API_SERVICE)) is None:
            return
        masters = current_masters(self._configured, self._masters, api)
        if masters != self._masters:
            log.info("the masters are %s", ", ".join(masters))
            self._masters = masters
        await self._learn(masters)

    def _on_slice(self, old: EndpointSlice | None, new: EndpointSlice | None) -> None:
        # Only the masters' own slice: whoever may write in `default` can add others to the Service.
        if new is not None and new.key == machines.API_SERVICE:
            self._changed.set()

    async def _save(self, masters: list[str]) -> None:
        try:
            await asyncio.to_thread(atomic_file.write, self._file, msgspec.json.encode(masters), mode=0o644)
        except OSError as error:
            log.warning("%s cannot be written: %s", self._file, error)
            return
        self._saved, self._stamp = masters, stamp(self._file)
