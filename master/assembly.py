"""Builds the API of one process: the master's own, or an API worker's."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import AsyncExitStack, closing
from functools import partial
from typing import Any

import msgspec

from kybern import daemon
from kybern.api.records.routes.administration import JOINING_PATH, JoinTarget
from kybern.api.records.users.credentials import REVOCATIONS_PATH
from kybern.api.resources import SECRETS
from kybern.client.encrypted import EncryptedStore, Keyring
from kybern.client.etcd import EtcdClient
from kybern.client.revocations import RevocationFollower
from kybern.client.settings import SettingsFollower
from kybern.clock import SystemClock
from kybern.config import authentication, encryption
from kybern.config.models import MasterConfig
from kybern.rpc.agents import AgentDialer
from kybern.rpc.revocations import RevokedCertificates
from master.alerts.parts import MasterParts
from master.alerts.switch import AlertSwitch
from master.apiserver.audit import AuditLog
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.auth.open_requests import RequestGuard
from master.auth.token_keys import TokenKeyFiles
from master.control_plane_status import CONTROL_PLANE
from master.health.monitor import HealthMonitor
from master.health.peers import Peers
from master.images.service import ImageService
from master.rest.forwarding import MAIN, Processes
from master.rest.route_table import StatusPage
from master.rest.server import RestServer
from master.rest.snapshots import SnapshotHandler
from master.storage.cache.cacher import STALE_AFTER
from master.storage.keys import resource_prefix
from master.tunnels import Tunnels, other_masters

Part = Coroutine[Any, Any, None]


class Api:
    """The parts, of which none listens yet. `stack` closes them."""

    def __init__(self, config: MasterConfig, stack: AsyncExitStack, processes: Processes | None = None) -> None:
        token_keys, clock = TokenKeyFiles(config.service_account_key).current, SystemClock()
        store = self.store = EtcdClient(config.store, config.store_tls)
        stack.push_async_callback(store.close)
        keyring = Keyring(encryption.read(config.encryption)) if config.encryption else None
        kept = EncryptedStore(store, keyring) if keyring is not None else store
        issuers = authentication.read(config.authentication) if config.authentication is not None else ()
        keys = config.tls.cert.parent
        revoked = self.revoked = RevokedCertificates(exempt=keys / "admin.crt")
        server = self.server = ApiServer(
            kept, cluster=config.cluster, signing_key=token_keys, issuers=issuers, revocations=lambda: revoked.current
        )
        self.guard = RequestGuard(revoked, server.standing, server.authorizer.roles, server.lookup)
        own = self.client = LocalClient(server.handlers, users.APISERVER)
        self.follower = SettingsFollower(own, config.cluster, server.settings)
        self.audit = None
        if config.audit is not None:
            self.audit = stack.enter_context(closing(AuditLog(config.audit, clock, shared=processes is not None)))
        # An API worker holds no node's stream, so it also asks its main process.
        main = [config.grpc_address] if processes is not None and processes.own != MAIN else []
        self.tunnels = Tunnels(
            server.handlers.connected_nodes, config.client_tls, lambda: main + other_masters(config, server.lookup)
        )
        stack.push_async_callback(self.tunnels.close)
        dialer = self.dialer = AgentDialer(config.client_tls, self.tunnels.open)
        self.images = ImageService(config, server.settings, store, server.lookup, clock, dialer)
        self._revocations = RevocationFollower(
            own, revoked, keys / "revocations.copy", saves=not main, repairs=not main
        )
        encrypts_secrets = keyring is not None and keyring.writing(resource_prefix(SECRETS)) is not None
        self.peers = Peers(config, store, server, self.revoked, in_main=not main, encrypts_secrets=encrypts_secrets)
        self.health = HealthMonitor(server, self.peers.gather, config.issuing_dir)

        def follows_store() -> bool:
            return server.ready() and self.follower.synced.is_set()

        self.alerts = AlertSwitch(
            MasterParts(config, store, server.settings, server.lookup, self.health, follows_store)
        )

        async def ask_store() -> None:
            # So /readyz fails when `server.ready` does, which the other health checks follow.
            if not server.cacher.fresh_within(STALE_AFTER):
                await store.revision()

        pages: dict[str, StatusPage] = {
            CONTROL_PLANE: self.health.control_plane,
            REVOCATIONS_PATH: self.peers.revocations,
            JOINING_PATH: partial(_join_target, config),
        }
        self.rest = RestServer(
            server.handlers, server.authenticator, config, server.ready,
            ask_store=ask_store, lookup=server.lookup, client=own, audit=self.audit,
            definitions=server.definitions, settings=server.settings, images=self.images,
            pages=pages, processes=processes, dialer=dialer, monitor=self.health, alerts=self.alerts,
            guard=self.guard,
            snapshots=SnapshotHandler(server.handlers, store.snapshot),
        )  # fmt: skip
        server.webhooks.post = self.rest.webhooks.post

    def parts(self, may_follow: Callable[[], Awaitable[object]] | None = None) -> list[Part]:
        """What must run for it to answer. The stored settings are followed once `may_follow` has returned."""
        parts = [
            self.server.run(),
            after(self.server.synced, self._revocations.run()),
            after(may_follow or self.server.synced, self.follower.run()),
        ]
        return [*parts, self.rest.extensions.run()] if self.rest.extensions is not None else parts


async def _join_target(config: MasterConfig) -> bytes:
    address = config.join_address if config.issuing_dir is not None else ""
    return msgspec.json.encode(JoinTarget(address, await asyncio.to_thread(config.tls.ca.read_text)))


async def after(wait: Callable[[], Awaitable[object]], part: Part) -> None:
    """Run a component once `wait` has returned."""
    try:
        await wait()
    except asyncio.CancelledError:
        part.close()
        raise
    await part


async def until_stopped(process: daemon.Daemon, parts: Iterable[Part]) -> None:
    """Run components concurrently; if one fails, the daemon exits."""
    stopping = asyncio.create_task(process.run_until_stopped(), name="until-stopped")
    tasks = [asyncio.create_task(part) for part in parts]
    try:
        waiting: set[asyncio.Task[None]] = {stopping, *tasks}
        while not stopping.done():
            done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
    finally:
        for task in (stopping, *tasks):
            task.cancel()
        await asyncio.gather(stopping, *tasks, return_exceptions=True)
