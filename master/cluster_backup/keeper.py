"""Runs the work on the cluster's backups, whenever one of its records changes or its time has come."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from kybern import clock_jumps
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups import drills, recovery
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.client.store import StoreClient, StoreRefusedError, StoreUnavailableError
from kybern.clock import SystemClock
from kybern.config.live import LiveSettings
from kybern.config.models import MasterConfig
from kybern.findings import CLUSTER
from kybern.problems import problems
from kybern.rpc.agents import AgentDialer
from master.cluster_backup import drill, images
from master.cluster_backup.parts import Parts
from master.cluster_backup.schedule import FAILED, ClusterBackups
from master.controllers.backups.agents import over_grpc
from master.controllers.backups.repository import Destinations
from master.images.store import ImageStore

log = logging.getLogger(__name__)

_RETRY_INTERVAL = 3.0
# The findings that a step reports name ages, which must stay true.
_MAX_SLEEP = 600.0


async def keep(
    config: MasterConfig,
    client: Client,
    store: StoreClient,
    settings: LiveSettings,
    pushed: ImageStore,
    dialer: AgentDialer,
) -> None:
    """Run the cluster's backups, the restore of images and the drill's steps on this master, until cancelled.

    The caller restarts this function when the settings `volume_backup` or `drill` change.
    """
    clock, records = SystemClock(), Informer(client, kinds.CONFIG_MAPS, namespace=recovery.NAMESPACE)
    users = Informer(client, kinds.SERVICE_ACCOUNTS, namespace=USERS_NAMESPACE)
    destinations = Destinations(client, settings, clock, over_grpc(dialer))
    parts = Parts(config, client, store, settings, clock, pushed, destinations, records)
    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(parts.records.run(), name="backup-records")
            tasks.create_task(users.run(), name="backup-users")
            await parts.records.synced()
            await users.synced()
            for step in (ClusterBackups(parts, users).step, images.ImageRecovery(parts).step, drill.Drill(parts).step):
                tasks.create_task(_repeat(step, records, users), name=step.__qualname__)
    finally:
        for reason in (FAILED, drills.REASON):
            problems().resolve(reason, CLUSTER)


async def _repeat(step: Callable[[], Awaitable[float | None]], *watched: Informer[Any]) -> None:
    """Run a step again whenever a watched object changes, the clock jumps, or its returned delay ends."""
    changed = asyncio.Event()
    for informer in watched:
        informer.on_change(lambda old, new: changed.set())
    with clock_jumps.waking(changed.set):
        while True:
            changed.clear()
            try:
                wait = await step()
            except (StatusError, StoreUnavailableError, StoreRefusedError) as error:
                lost_race = isinstance(error, StatusError) and error.reason in (Reason.CONFLICT, Reason.ALREADY_EXISTS)
                log.log(logging.DEBUG if lost_race else logging.WARNING, "%s: %s", step.__qualname__, error)
                wait = _RETRY_INTERVAL
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None if wait is None else min(wait, _MAX_SLEEP)):
                    await changed.wait()
