"""Connects an `Alerter` to its master: the cache, the other masters, systemd."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator
from functools import partial

import grpc.aio
import msgspec

from kybern import daemon
from kybern.api import resources
from kybern.api.types import Node, Secret, decode
from kybern.client.encrypted import MasterKeyring
from kybern.clock import SystemClock
from kybern.config.addresses import split
from kybern.config.models import Alerts
from kybern.pb.v1 import alerts_pb2, alerts_pb2_grpc
from kybern.rpc.credentials import RARE_KEEPALIVE_OPTIONS, open_channel
from master.alerts import transport
from master.alerts.alerter import Alerter, Surroundings
from master.alerts.election import Report
from master.alerts.local_copy import LocalCopy
from master.alerts.parts import MasterParts, is_on
from master.alerts.setup import NAMESPACE, Setup, setup_of
from master.tunnels import other_masters

log = logging.getLogger(__name__)

_ASK_TIMEOUT = 3.0
# The planned absence for a restart. A host gets another minute after every absence, so a failed restart is still
# reported within two minutes.
_RESTART_SECONDS = 30.0


@contextlib.asynccontextmanager
async def alerter(parts: MasterParts) -> AsyncIterator[Alerter]:
    """Yield an `Alerter` for this master, not yet running, and close its connections to other masters afterwards."""
    config, others = parts.config, _OtherMasters(parts)
    keyring = MasterKeyring(config.encryption)
    world = Surroundings(
        config.name,
        parts.store,
        SystemClock(),
        LocalCopy(parts.copy_path, keyring),
        setup=partial(_setup, parts),
        findings=parts.checks.findings,
        output=parts.checks.output,
        node=partial(_node, parts),
        others=others.reports,
        send=transport.send,
        ping=transport.ping,
        absence=lambda seconds: asyncio.to_thread(_absence, seconds),
    )
    try:
        yield Alerter(world)
    finally:
        await others.close()


def encoded_report(alerter: Alerter) -> bytes:
    """Return the alerter's election report as JSON, to answer another master."""
    return msgspec.json.encode(alerter.report())


def cached_setup(parts: MasterParts) -> Setup:
    """Build the alerts' `Setup` from the current settings and the Secret in the watch cache."""
    cluster = parts.settings.current
    entry = parts.lookup.cached(resources.SECRETS, NAMESPACE, cluster.alerts.secret)
    return setup_of(cluster, None if entry is None else decode(entry.raw, Secret))


def _setup(parts: MasterParts) -> Setup | None:
    """Return the current setup, an empty setup if alerts are off, or None while the cache is not ready."""
    if not parts.ready():
        return None
    return cached_setup(parts) if is_on(parts.settings.current) else Setup("", Alerts(), {})


def _node(parts: MasterParts, name: str) -> Node | None:
    """Read a Node from the watch cache. Return None if it does not exist."""
    entry = parts.lookup.cached(resources.NODES, "", name)
    return None if entry is None else decode(entry.raw, Node)


def _absence(reboot_seconds: float) -> float:
    """Return the seconds of planned absence for this stopping master.

    Only a shutdown of the host or a restart of the unit counts as planned. A plain stop gets no grace period.
    """
    if daemon.host_is_shutting_down():
        return reboot_seconds
    return min(reboot_seconds, _RESTART_SECONDS) if daemon.unit_is_restarting("kybern-master.service") else 0.0


class _OtherMasters:
    """A client that fetches the other masters' election reports.

    It queries the masters in the watch cache and the hosts of the store's members, which are known without the cache.
    """

    def __init__(self, parts: MasterParts) -> None:
        self._parts = parts
        self._channels: dict[str, grpc.aio.Channel] = {}

    async def reports(self) -> list[Report]:
        """Fetch the election reports of the other masters, leaving out those that do not answer."""
        config = self._parts.config
        own, port = split(config.grpc_address)
        hosts = {split(address)[0] for address in config.store} - {own, split(config.rest_address)[0]}
        addresses = {f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host in hosts}
        addresses.update(other_masters(config, self._parts.lookup))
        for address in self._channels.keys() - addresses:
            await self._channels.pop(address).close()
        reports = await asyncio.gather(*map(self._ask, addresses))
        return [report for report in reports if report is not None and report.name != config.name]

    async def _ask(self, address: str) -> Report | None:
        """Fetch one master's election report. Return None if the master does not answer or has alerts off."""
        try:
            if address not in self._channels:
                self._channels[address] = open_channel(address, self._parts.config.client_tls, RARE_KEEPALIVE_OPTIONS)
            stub: alerts_pb2_grpc.AlertSendersAsyncStub = alerts_pb2_grpc.AlertSendersStub(self._channels[address])
            answer = await stub.Describe(alerts_pb2.DescribeSenderRequest(), timeout=_ASK_TIMEOUT)
            return msgspec.json.decode(answer.report, type=Report) if answer.report else None
        except (grpc.aio.AioRpcError, daemon.StartupError, msgspec.DecodeError) as error:
            log.debug("the master at %s does not say whether it sends alerts: %s", address, error)
            # The next connection is new, and reads the certificate again.
            if (channel := self._channels.pop(address, None)) is not None:
                await channel.close()
            return None

    async def close(self) -> None:
        """Close the gRPC channels to the other masters."""
        while self._channels:
            await self._channels.popitem()[1].close()
