"""Renews the node's Lease from a thread while the agent's event loop is stalled.

Heartbeats share the loop with work whose size users decide. A busy loop does not stop any container, so it must not
cost the node its pods. A loop that hangs for good is not covered up.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Sequence

import grpc
import msgspec

from kybern.api import resources
from kybern.api.helpers import node_leases
from kybern.api.helpers.node_claims import REGISTRATION, UNREGISTERED
from kybern.clock import Clock, rfc3339_micro
from kybern.config.models import NodeConfig
from kybern.daemon import StartupError
from kybern.pb.v1 import objects_pb2 as pb
from kybern.pb.v1 import objects_pb2_grpc
from kybern.rpc.credentials import DIRECT_OPTIONS, channel_credentials
from kybern.rpc.objects import resource_message
from node.agent.nodestatus.lease import NAMESPACE

log = logging.getLogger(__name__)

# Seconds after which a stalled agent counts as dead. systemd's watchdog restarts it well before that.
MAX_STALL = 60.0


class BackupHeartbeat:
    """`masters` returns the API servers' addresses, on the loop; `registration` the agent's claim, in the thread."""

    def __init__(
        self, config: NodeConfig, masters: Callable[[], Sequence[str]], registration: Callable[[], str], clock: Clock
    ) -> None:
        self._registration = registration
        self._config = config
        self._masters = masters
        self._clock = clock
        self._interval = config.cluster.node_lease_interval
        # When the loop last ran, and the masters that it knew then. Replaced whole, so the thread needs no lock.
        self._alive = clock.monotonic(), tuple(masters())

    async def run(self) -> None:
        """Stand by until cancelled."""
        stop = threading.Event()
        # A daemon thread: a call in flight must not delay the agent's exit.
        threading.Thread(target=self._stand_by, args=(stop,), name="backup-heartbeat", daemon=True).start()
        try:
            while True:
                self._alive = self._clock.monotonic(), tuple(self._masters())
                await asyncio.sleep(self._interval / 2)
        finally:
            stop.set()

    def _stand_by(self, stop: threading.Event) -> None:
        attempt = 0
        while not stop.wait(self._interval / 2):
            since, masters = self._alive
            stalled = self._clock.monotonic() - since
            if not self._interval <= stalled <= MAX_STALL or self._registration() == UNREGISTERED:
                continue
            try:
                self._renew(masters[attempt % len(masters)])
            except (grpc.RpcError, StartupError) as error:
                log.warning("the agent has been busy for %.0f s and its lease could not be renewed: %s", stalled, error)
                attempt += 1

    def _renew(self, address: str) -> None:
        now = rfc3339_micro(self._clock.now())
        # Without it, the Lease's long duration would count as the grace period.
        grace = node_leases.annotation(max(1, round(self._config.cluster.node_grace_period)), now)
        patch = {"metadata": {"annotations": {node_leases.GRACE_PERIOD: grace}}, "spec": {"renewTime": now}}
        request = pb.PatchRequest(
            resource=resource_message(resources.LEASES),
            namespace=NAMESPACE,
            name=self._config.name,
            type=pb.PATCH_TYPE_MERGE,
            patch=msgspec.json.encode(patch),
            options=pb.WriteOptions(field_manager="kybern-node"),
            encoding=pb.ENCODING_JSON,
        )
        # The agent's own channels belong to the loop.
        with grpc.secure_channel(address, channel_credentials(self._config.tls), options=DIRECT_OPTIONS) as channel:
            objects_pb2_grpc.ObjectsStub(channel).Patch(
                request, timeout=self._interval, metadata=((REGISTRATION, self._registration()),)
            )
