"""The node's sign of life, whatever else happens: a heartbeat that a master accepts, or else a renewal of its Lease."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable
from typing import Any

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import node_leases
from kybern.client.coalescing import coalesce
from kybern.client.heartbeats import HeartbeatClient, HeartbeatSender
from kybern.client.interface import Client, WriteOptions
from kybern.clock import Clock, rfc3339_micro
from kybern.config.models import NodeConfig

log = logging.getLogger(__name__)

NAMESPACE = "kube-node-lease"
_OPTIONS = WriteOptions(field_manager="kybern-node")
# Seconds that a stopped agent has to come back. During a restart by systemd it is the unit's TimeoutStartSec.
_STOP_LEASE_SECONDS, _RESTART_LEASE_SECONDS = 60.0, 300.0
# Seconds that a restarting agent keeps trying to extend its Lease.
_EXTEND_TIMEOUT = 10.0
# While heartbeats are accepted, the Lease lasts for this many of its intervals, like a kubelet's with one of 10 s.
_INTERVALS_PER_LEASE, _KUBELET_INTERVAL = 4, 10.0


class NodeLease:
    """Gives a sign every `cluster.node_lease_interval`; `uid` returns the Node's uid once it is known."""

    def __init__(
        self, config: NodeConfig, client: Client, clock: Clock, uid: Callable[[], str], started: Callable[[], bool]
    ) -> None:
        """Until `started`, the previous agent's extension stays: a starting agent is the most likely to be late."""
        self._started = started
        self._extended = False
        self._config = config
        self._client = client
        self._clock = clock
        self._uid = uid
        self._duration = config.cluster.node_grace_period
        self._owner = ""
        self._failing = False
        self._attempts: list[asyncio.Task[None]] = []
        timeout = config.cluster.node_lease_interval / 2
        self._sender = (
            HeartbeatSender(client.heartbeat_streams, timeout) if isinstance(client, HeartbeatClient) else None
        )
        self._sending = asyncio.Lock()
        # While heartbeats are accepted: when the Lease is renewed next. None while it stands in for them.
        self._renew_at: float | None = None
        # Whether the last agent's duration has been replaced.
        self._replaced = False

    async def run(self) -> None:
        """Give signs until cancelled."""
        try:
            await self._run()
        finally:
            if self._sender is not None:
                self._sender.close()

    async def _run(self) -> None:
        interval = self._config.cluster.node_lease_interval
        async with asyncio.TaskGroup() as tasks:
            while True:
                started_at = self._clock.monotonic()
                attempt = tasks.create_task(self._attempt(), name="lease-renewal")
                self._attempts = [*(a for a in self._attempts if not a.done()), attempt]
                # A master that hangs must not cost the next renewal, which may go to another one. The attempt goes on
                # meanwhile: an overloaded master would never finish one that is always cancelled.
                await asyncio.wait([attempt], timeout=interval)
                failed = attempt.done() and self._failing
                wait = min(1.0, interval / 4) if failed else interval - (self._clock.monotonic() - started_at)
                await asyncio.sleep(max(0.05, wait))

    async def _attempt(self) -> None:
        try:
            async with asyncio.timeout(self._config.cluster.node_grace_period):
                await self._give_sign()
        except (StatusError, TimeoutError) as error:
            if not self._failing:
                log.warning("the node's lease could not be renewed: %s", str(error) or "no answer in time")
            self._failing = True
        else:
            if self._failing:
                log.info("the node's lease is renewed again")
            self._failing = False

    async def _give_sign(self) -> None:
        sender = self._sender
        if sender is None or self._extended:
            await self._renew()
            return
        # Without a master, attempts queue up here, so that one is waiting when a connection comes back.
        async with self._sending:
            accepted = await sender.send()
        if not accepted:
            self._renew_at = None
            await self._renew()
            return
        now, interval = self._clock.monotonic(), sender.lease_interval
        if self._renew_at is None:
            # All nodes find a new leader at the same time.
            self._renew_at = now + random.uniform(0, max(0.0, interval - _KUBELET_INTERVAL))  # noqa: S311
        outdated = (self._started() and not self._replaced) or self._uid() != self._owner
        if now >= self._renew_at or outdated:
            await self._refresh(now, interval, coalesced=interval > _KUBELET_INTERVAL and not outdated)

    async def _refresh(self, now: float, interval: float, *, coalesced: bool) -> None:
        """Renew the Lease for its other readers. A failure costs no sign of life."""
        first = not self._replaced
        self._replaced = self._started()
        # The first interval is of random length, so that nodes that start together do not write together.
        self._renew_at = now + (random.uniform(0, interval) if first and self._replaced else interval)  # noqa: S311
        if coalesced:
            await coalesce(self._clock)
        try:
            await self._renew(_INTERVALS_PER_LEASE * interval)
        except StatusError as error:
            log.info("the node's lease could not be renewed, but its heartbeats arrive: %s", error)

    async def extend(self, *, restarting: bool) -> None:
        """Ask for enough time to restart. On a busy machine the grace period is too short, and all pods would move."""
        self._duration = max(self._duration, _RESTART_LEASE_SECONDS if restarting else _STOP_LEASE_SECONDS)
        self._extended = True
        # A late renewal would write the short duration again.
        for attempt in self._attempts:
            attempt.cancel()
        deadline = self._clock.monotonic() + _EXTEND_TIMEOUT
        while self._clock.monotonic() < deadline:
            with contextlib.suppress(StatusError, TimeoutError):
                async with asyncio.timeout(_EXTEND_TIMEOUT / 4):
                    await self._renew()
                return
            if not restarting:
                # The whole cluster may be stopping, masters first.
                return
            await asyncio.sleep(0.5)

    async def _renew(self, lasting: float = 0.0) -> None:
        """`lasting` is the duration of a Lease beside heartbeats; the grace period then goes into an annotation."""
        name, now = self._config.name, rfc3339_micro(self._clock.now())
        grace = max(1, round(self._duration))
        spec = {"holderIdentity": name, "leaseDurationSeconds": max(grace, round(lasting)), "renewTime": now}
        annotations = {node_leases.GRACE_PERIOD: node_leases.annotation(grace, now) if lasting else None}
        patch: dict[str, Any] = {"metadata": {"annotations": annotations}, "spec": dict(spec)}
        if not self._extended and not self._started():
            del patch["metadata"]["annotations"], patch["spec"]["leaseDurationSeconds"]
        # The first renewal may come before the Node is registered, and a Node may be replaced.
        uid = self._uid()
        owners = {"ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}]} if uid else {}
        if uid != self._owner:
            patch["metadata"] |= owners
        try:
            await self._client.patch(resources.LEASES, name, patch, NAMESPACE, options=_OPTIONS)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            annotated = {"annotations": annotations} if lasting else {}
            await self._create({"name": name, "namespace": NAMESPACE, **annotated, **owners}, spec)
        self._owner = uid

    async def _create(self, metadata: dict[str, object], spec: dict[str, object]) -> None:
        lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec}
        await self._client.create(resources.LEASES, lease, NAMESPACE, options=_OPTIONS)
