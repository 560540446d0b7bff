"""Gathers what `/kybern/v1/control-plane` reports: masters, the store's members, this master's certificates."""

from __future__ import annotations

import asyncio
import math
from datetime import UTC, datetime

import msgspec

from kybern import pki
from kybern.api import errors, resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Lease
from kybern.bootstrap import health_checks
from kybern.client.etcd import EtcdClient
from kybern.client.interface import Client
from kybern.client.store import prefix_end
from kybern.clock import Clock
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.explain import control_plane
from kybern.explain.control_plane import Certificate, Component, Member
from kybern.explain.model import State
from master.storage import keys
from master.storage.store import store_errors

CONTROL_PLANE = "/kybern/v1/control-plane"
# However many dashboards are open, the members are asked once in this many seconds.
_MAX_AGE = 3.0


class ControlPlaneStatus:
    """Does nothing until it is asked."""

    def __init__(self, config: MasterConfig, store: EtcdClient, client: Client, clock: Clock) -> None:
        self._config = config
        self._store = store
        self._client = client
        self._clock = clock
        self._lock = asyncio.Lock()
        self._page = b""
        self._read_at = -math.inf

    async def page(self) -> bytes:
        """The components as JSON.

        Raises:
            StatusError: 503 when the store does not answer.
        """
        async with self._lock:
            if self._clock.monotonic() - self._read_at > _MAX_AGE:
                self._page = msgspec.json.encode({"components": await self._components()})
                self._read_at = self._clock.monotonic()
            return self._page

    async def _components(self) -> list[Component]:
        with store_errors():
            addresses = await self._store.learn_members()
            registered = await self._store.range(keys.MASTERS, prefix_end(keys.MASTERS))
        live = [pair.key.removeprefix(keys.MASTERS).decode() for pair in registered.items]
        members = dict(zip(addresses, await asyncio.gather(*map(self._member, addresses.values())), strict=True))
        return [
            control_plane.masters(addresses, live, health_checks.holder_name(await self._lease_holder(), live) or ""),
            control_plane.store(members),
            await asyncio.to_thread(self._certificates),
            control_plane.store_backups(members, self._clock.now()),
        ]

    async def _member(self, address: str) -> Member | None:
        try:
            status = await health_checks.store_status(address, self._config.store_tls)
        except StartupError as error:
            raise errors.unavailable(str(error)) from error
        if status is None:
            return None
        return Member(
            leads=status.member == status.leader,
            alarms=status.alarms,
            used_bytes=status.used_bytes,
            quota_bytes=status.quota_bytes,
            backup_interval=status.backup_interval,
            last_backup=datetime.fromtimestamp(status.last_backup, UTC) if status.last_backup else None,
            backup_failing=status.backup_failing,
        )

    async def _lease_holder(self) -> str:
        namespace, name = health_checks.CONTROLLERS_LEASE
        try:
            lease = msgspec.json.decode(await self._client.get(resources.LEASES, name, namespace), type=Lease)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return ""
        return lease.spec.holder_identity or ""

    def _certificates(self) -> Component:
        config = self._config
        try:
            files = [
                Certificate(
                    path.name, certificate.not_valid_before_utc, certificate.not_valid_after_utc, path == tls.ca
                )
                for tls in (config.tls, config.store_tls, config.client_tls)
                for path in (tls.cert, tls.ca)
                for certificate in pki.load_certificates(path)[:1]
            ]
        except StartupError as error:
            return Component("Certificates", State.BROKEN, f"On {config.name}: {error}.")
        return control_plane.certificates(config.name, files, self._clock.now())
