"""Issues bundles from a master's configuration folder, like `kybern certs`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from pathlib import Path

from kybern import pki
from kybern.cli import cluster, files, hosts
from kybern.cli.errors import CliError
from kybern.clock import Clock
from kybern.config.addresses import split_literal

log = logging.getLogger(__name__)

MASTER_PREFIX = pki.MASTER_USER_PREFIX


class Issuer:
    """Rereads the authorities for each bundle, since they may have been rotated. Raises `CliError` on bad input."""

    def __init__(self, folder: Path, clock: Clock) -> None:
        self._folder = folder
        self._clock = clock
        # Adding a master rewrites this host's files.
        self._one = asyncio.Lock()

    async def node(self, name: str, address: str) -> bytes:
        """The bundle of a node."""
        return await asyncio.to_thread(hosts.node_bundle, self._folder, name, address, self._clock.now())

    async def may_claim(self, address: str, caller: str) -> bool:
        """Whether a host that calls from `caller` may join as a node at `address`."""
        return cluster.may_claim(await asyncio.to_thread(files.read_cluster, self._folder), address, caller)

    async def master(self, name: str, address: str) -> bytes:
        """The bundle of a master, including the authorities' keys."""

        def issue() -> bytes:
            now = self._clock.now()
            return hosts.master_bundle(self._folder, name, now, authority=True, address=address)

        async with self._one:
            return await asyncio.to_thread(issue)

    async def acquaint(self, members: Mapping[str, str]) -> None:
        """Record store members that joined through another master in this host's files."""
        try:
            found = {name: split_literal(address)[0] for name, address in members.items()}
            async with self._one:
                await asyncio.to_thread(hosts.acquaint, self._folder, found)
        except (CliError, ValueError) as error:
            log.warning("cannot record new masters in %s: %s", self._folder, error)

    async def again(self, identity: pki.Identity, address: str) -> bytes | None:
        """A new bundle for an existing host; None if the identity is neither a node nor a master."""
        if pki.GROUP_NODES in identity.groups and identity.name.startswith(pki.NODE_USER_PREFIX):
            return await self.node(identity.name.removeprefix(pki.NODE_USER_PREFIX), address)
        if pki.GROUP_MASTERS in identity.groups and identity.name.startswith(MASTER_PREFIX):
            return await self.master(identity.name.removeprefix(MASTER_PREFIX), address)
        return None
