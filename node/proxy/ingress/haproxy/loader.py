"""Gets configurations and changed endpoints into HAProxy. Writes its files, reloads it, and uses its runtime API."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import secrets
from collections.abc import Callable, Collection, Mapping, Sequence

from kybern.api.types import EndpointSlice
from kybern.key import Key
from kybern.sites import Site
from node.network.informers import NetworkInformers
from node.network.linux.commands import RoutingError
from node.proxy.ingress.backends import spares
from node.proxy.ingress.backends.endpoints import Pools
from node.proxy.ingress.backends.reach import Reach
from node.proxy.ingress.config import changes
from node.proxy.ingress.config.access_log import keys_in
from node.proxy.ingress.config.compiler import Files
from node.proxy.ingress.config.sites import sites_in
from node.proxy.ingress.haproxy import log_files
from node.proxy.ingress.haproxy.counters import RequestCounters
from node.proxy.ingress.haproxy.files import ConfigDirectory, Staged
from node.proxy.ingress.haproxy.log_pump import LogPump
from node.proxy.ingress.haproxy.process import Haproxy, require_free

log = logging.getLogger(__name__)

_LISTENING = re.compile(r"^  bind (:\S+)", re.MULTILINE)


class Loader:
    """Run `follow_endpoints`, `counters` and `pump` in tasks. Methods raise RoutingError if a configuration fails."""

    def __init__(
        self,
        folder: ConfigDirectory,
        ports: tuple[int, int],
        shared: NetworkInformers,
        reach: Reach,
    ) -> None:
        self.haproxy = Haproxy(folder.path)
        self.pump = LogPump(self.haproxy, folder.path)
        self.counters = RequestCounters(self.haproxy, self.pump)
        self._folder = folder
        self._ports = ports
        self._shared = shared
        self._reach = reach
        self._pools: Pools | None = None
        self._changed: set[Key] = set()
        self._all_changed = False
        self._wake = asyncio.Event()
        # Commands must not go to a process that is being replaced.
        self._lock = asyncio.Lock()
        self._unsaved = False
        # The files of the configuration on disk.
        self._staged: Staged | None = None
        # What the newest worker serves, and the paths by which it knows its files. None if only a reload can tell.
        self._loaded: tuple[changes.Loaded, Mapping[str, str]] | None = None
        # Whether HAProxy's servers can only be put right by a reload.
        self.stale = False

    def endpoints_changed(self, service: Key) -> None:
        """Note that a Service may have other endpoints."""
        self._changed.add(service)
        self._wake.set()

    def all_endpoints_changed(self) -> None:
        """Note that other endpoints may be usable."""
        self._all_changed = True
        self._wake.set()

    async def follow_endpoints(self, on_stale: Callable[[], None]) -> None:
        """Pass on changed endpoints at once, until cancelled."""
        while True:
            await self._wake.wait()
            async with self._lock:
                self._wake.clear()
                if self._all_changed and self._pools is not None:
                    self._changed.update(self._pools.services)
                self._all_changed = False
                while self._changed and self._pools is not None:
                    await self._update(self._pools, self._changed.pop())
                self._changed.clear()
            if self.stale:
                on_stale()

    async def _update(self, pools: Pools, service: Key) -> None:
        commands = pools.update(service, self._shared.slices_of)
        self.counters.tell_replaced(pools.release(service, self._shared.slices_of))
        self._unsaved |= bool(commands)
        self.stale |= pools.outgrown
        try:
            await self.haproxy.command(commands)
        except RoutingError as error:
            log.warning("the endpoints of %s need a reload: %s", service, error)
            self.stale = True
        await asyncio.sleep(0)

    async def has_stopped(self, addresses: Collection[str]) -> bool:
        """Return whether HAProxy is known to send no request to the terminating pod with these addresses."""
        # Under the lock, HAProxy has carried out every command that the pools reflect, unless it is stale.
        async with self._lock:
            # A worker that a reload has replaced keeps its old servers, and a client of it may yet send a request.
            if self._pools is None or self.stale or self.counters.has_replaced_worker:
                return False
            return self._pools.has_stopped(addresses, self._shared.slices.all())

    async def save_endpoints(self) -> None:
        """Write the present endpoints into the configuration with which HAProxy would start again."""
        async with self._lock:
            if self._unsaved and self._pools is not None and self._staged is not None:
                await asyncio.to_thread(self._commit, self._staged, self._pools)
                self._unsaved = False

    def _commit(self, staged: Staged, pools: Pools) -> None:
        self._folder.commit(staged.resolved(pools.text()))

    async def adjust(self, files: Files) -> bool:
        """Serve another configuration without a reload. Returns False if that needs `switch`."""
        async with self._lock:
            if self._loaded is None or (pools := self._pools) is None or self.stale:
                return False
            loaded, paths = self._loaded
            if (change := await asyncio.to_thread(changes.change, loaded, files, paths)) is None:
                return False
            staged = await asyncio.to_thread(self._folder.stage, change.outcome.files)
            try:
                await self._carry_out(change, pools)
                await asyncio.to_thread(self._commit, staged, pools)
            except BaseException as error:
                # HAProxy may have taken a part of the change.
                self.stale = True
                if not isinstance(error, RoutingError):
                    raise
                log.warning("a change needs a reload: %s", error)
                return False
            self._loaded, self._staged, self._unsaved = (change.outcome, paths), staged, False
        await asyncio.to_thread(self._folder.prune, staged)
        return True

    async def _carry_out(self, change: changes.Change, pools: Pools) -> None:
        for spare, section in change.taken.items():
            await self.haproxy.command(spares.address_commands(spare, section))
            for service in pools.take(spare, section):
                await self._update(pools, service)
        for service in pools.set_unused(change.unused):
            await self._update(pools, service)
        if self.stale:
            # No route may lead to a backend that still has a server which it was to lose.
            raise RoutingError("a backend has not taken all changes of its endpoints")
        self.counters.follow_sites(await asyncio.to_thread(change.outcome.sites))
        await self.haproxy.command(change.commands)

    async def switch(self, files: Files) -> None:
        """Serve another configuration by a reload; if that fails, the last one stays."""
        staged = await asyncio.to_thread(self._folder.stage, files)
        loaded = await asyncio.to_thread(changes.Loaded.of, files, secrets.token_hex(4))
        async with self._lock:
            services = self._shared.services.all()
            slices: Mapping[Key, Sequence[EndpointSlice]] = {
                s.key: tuple(self._shared.slices_of(s.key)) for s in services
            }
            compiled = staged.compiled + loaded.spare_sections()
            pools = await asyncio.to_thread(
                Pools, compiled, lambda key: slices.get(key, ()), self._reach.is_direct, self._reach.permits
            )
            text = await asyncio.to_thread(lambda: staged.resolved(pools.text()))
            previous = await asyncio.to_thread(self._folder.current)
            # A reload that cannot bind would go on serving the old ports.
            if _LISTENING.findall(previous) != _LISTENING.findall(text):
                await self.haproxy.stop()
            await asyncio.to_thread(self._folder.commit, text)
            try:
                await self.load()
            except RoutingError:
                if self.haproxy.running():
                    await asyncio.to_thread(self._folder.commit, previous)
                else:
                    self._pools, self.stale = None, True
                    await asyncio.to_thread(self._folder.prune, staged)
                raise
            if self._pools is not None:
                pools.succeed(self._pools)
            self._pools, self._unsaved, self.stale = pools, False, False
            self._loaded, self._staged = (loaded, staged.paths_in_use()), staged
        await asyncio.to_thread(self._folder.prune, staged)
        await asyncio.to_thread(self.haproxy.bound_replaced_workers)

    async def load(self) -> None:
        """Start or reload HAProxy with the configuration on disk."""
        self._loaded = None
        if not self.haproxy.running():
            await self.haproxy.stop()
            require_free(self._ports)
        sites, logs = await asyncio.to_thread(self._sites_and_logs)
        await self.haproxy.load()
        await self.counters.follow(sites, has_log=bool(logs))
        with contextlib.suppress(OSError):
            await asyncio.to_thread(log_files.prune, self.pump.folder, logs)

    async def adopt(self) -> None:
        """Count the requests of the HAProxy that an earlier agent has left running."""
        await asyncio.to_thread(self.haproxy.adopt)
        sites, logs = await asyncio.to_thread(self._sites_and_logs)
        await self.counters.follow(sites, has_log=bool(logs), inherited=True)

    def _sites_and_logs(self) -> tuple[dict[str, Site], frozenset[str]]:
        config = self._folder.current()
        return sites_in(config), keys_in(config)
