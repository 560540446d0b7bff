"""The clusters that can play: Kybern on virtual time, Kybern's daemons, and Kubernetes' programs."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import logging
import multiprocessing
import random
import tempfile
from collections.abc import AsyncIterator, Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from unittest import mock

import aiohttp
import msgspec

from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.client.memory_store import MemoryStore
from kybern.clock import LoopClock, run_virtual
from kybern.config import models
from master.apiserver.bootstrap.controller import BootstrapController
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.controllers.main import run_controllers
from master.interface import User
from master.rest.http import connection
from master.rest.server import MAX_BODY_BYTES, RestServer
from master.scheduler.main import run_scheduler
from tests.compare import control_planes
from tests.compare.control.cluster import Cluster, Timing
from tests.compare.control.webhooks import Webhooks
from tests.compare.scenario import Result, Scenario, Side
from tests.integration.rest.serving import make_config

_DAY = 86400.0
# The nodes send no heartbeats.
_SETTINGS = {"node_grace_period": _DAY, "node_lease_interval": _DAY / 4, "pod_cidr": "10.128.0.0/10"}
# Kybern has these features. Kubernetes 1.34 would drop their fields unchecked.
_GATES = (
    "ClusterTrustBundle", "ClusterTrustBundleProjection", "ContainerRestartRules", "ContainerStopSignals",
    "DRAConsumableCapacity", "DRADeviceTaints", "DRAPartitionableDevices", "EnvFiles", "HostnameOverride",
    "HPAConfigurableTolerance", "HPAScaleToZero", "ImageVolume", "PodCertificateRequest",
    "DeploymentReplicaSetTerminatingReplicas", "ResourceHealthStatus", "MutableCSINodeAllocatableCount",
    "ClearingNominatedNodeNameAfterBinding", "PodTopologyLabelsAdmission",
)  # fmt: skip
_FEATURES = f"--feature-gates={','.join(f'{gate}=true' for gate in _GATES)}"
_FLAGS = {
    "etcd": ["--unsafe-no-fsync"],
    control_planes.API_SERVER: [
        _FEATURES, "--runtime-config=api/all=true", "--enable-priority-and-fairness=false",
        "--enable-admission-plugins=NodeRestriction",
    ],
    control_planes.SCHEDULER: [_FEATURES, "--leader-elect=false", "--pod-max-in-unschedulable-pods-duration=1h"],
    control_planes.CONTROLLER_MANAGER: [
        _FEATURES, "--leader-elect=false", "--node-monitor-grace-period=24h", "--node-startup-grace-period=24h",
        "--controllers=*,-ttl-controller", "--pvclaimbinder-sync-period=40s",
    ],
}  # fmt: skip
_CA = b"-----BEGIN CERTIFICATE-----\nnone\n-----END CERTIFICATE-----\n"
_ADMIN = User("kubernetes-admin", groups=("system:masters", "system:authenticated"))
# Scenarios that share a cluster on virtual time.
_BATCH = 50


class _Administrator:
    """An authenticator that takes every client for the administrator."""

    def certificate(self, der: bytes) -> User:
        return _ADMIN

    async def token(self, token: str) -> User:
        return _ADMIN

    async def impersonated(self, user: User, headers: Iterable[tuple[str, str]]) -> User:
        given = {name.lower(): value for name, value in headers}
        if "impersonate-user" not in given:
            return user
        groups = filter(None, (given.get("impersonate-group"), "system:authenticated"))
        return User(given["impersonate-user"], groups=tuple(groups))

    def published(self, path: str) -> bytes | None:
        return None


async def _in_process(scenarios: Sequence[Scenario], folder: Path) -> list[Result]:
    """REST API, controllers and scheduler on a store in memory. Virtual time needs a Unix socket."""
    clock, store = LoopClock(datetime.fromtimestamp(scenarios[0].epoch, UTC)), MemoryStore()
    cluster, rng = msgspec.convert(_SETTINGS, models.Cluster), random.Random(0)
    async with ApiServer(store, cluster=cluster, clock=clock, rng=rng) as server, asyncio.TaskGroup() as group:
        await BootstrapController(LocalClient(server.handlers, users.APISERVER), store, cluster).make()
        webhooks = Webhooks()
        server.webhooks.post = webhooks.post
        informers = Informers(LocalClient(server.handlers, users.CONTROLLERS))
        controllers, scheduler = (
            ControllerContext(LocalClient(server.handlers, user), informers, cluster, clock, rng)
            for user in (users.CONTROLLERS, users.SCHEDULER)
        )
        parts = informers.run(), run_controllers(controllers, ca_pem=_CA), run_scheduler(scheduler)
        tasks = [group.create_task(part) for part in parts]
        rest = RestServer(
            server.handlers, _Administrator(), make_config(folder), clock=clock, definitions=server.definitions
        )
        http = connection.HttpServer(rest._handle, max_body_bytes=MAX_BODY_BYTES, keepalive=_DAY)
        listener = await asyncio.get_running_loop().create_unix_server(http, folder / "api")
        session = aiohttp.ClientSession(
            "http://kybern", connector=aiohttp.UnixConnector(str(folder / "api"), limit=0, keepalive_timeout=_DAY),
            headers={"Authorization": "Bearer any"}, timeout=aiohttp.ClientTimeout(total=None), read_bufsize=1 << 20,
            skip_auto_headers=["Accept-Encoding"],
        )  # fmt: skip
        try:
            async with session, Cluster(session, Timing(20, 20, _BATCH, probe=False), webhooks).running() as playing:
                results = await playing.play(scenarios, None, False)
        finally:
            listener.close()
            await rest.stop()
            await http.stop(1)
            for task in tasks:
                task.cancel()
    await store.close()
    return results


def on_virtual_time(scenarios: Sequence[Scenario]) -> list[Result]:
    """Kybern's results; the same in every run."""
    results: list[Result] = []
    for _, group in itertools.groupby(scenarios, key=lambda scenario: scenario.epoch):
        together = list(group)
        for start in range(0, len(together), _BATCH):
            # A Unix socket has no TCP options.
            with tempfile.TemporaryDirectory() as folder, mock.patch.object(connection, "_enable_keepalive"):
                results += run_virtual(_in_process(together[start : start + _BATCH], Path(folder)))
    return results


def _worker() -> None:
    logging.basicConfig(level=logging.ERROR)
    gc.set_threshold(200_000)


@contextlib.asynccontextmanager
async def virtual_kybern() -> AsyncIterator[Side]:
    """`on_virtual_time` in another process, since it has an event loop of its own."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), _worker) as pool:

        async def side(scenarios: Sequence[Scenario], guides: Sequence[Result] | None, patient: bool) -> list[Result]:
            return await asyncio.wrap_future(pool.submit(on_virtual_time, scenarios))

        yield side


@contextlib.asynccontextmanager
async def kybern_daemons(source: Path, folder: Path, width: int) -> AsyncIterator[Side]:
    """The store and the master of a source tree, on real time."""
    async with (
        control_planes.kybern(folder, source=source, cluster=_SETTINGS) as plane,
        plane.session() as session,
        Webhooks().serving(folder / "etc") as webhooks,
        Cluster(session, Timing(3, 12, width), webhooks).running() as cluster,
    ):
        yield cluster.play


@contextlib.asynccontextmanager
async def kubernetes(tools: Path, folder: Path, width: int) -> AsyncIterator[Side]:
    """The reference."""
    async with (
        control_planes.kubernetes(tools, folder, flags=_FLAGS, environment={"GOGC": "300"}) as plane,
        plane.session() as session,
        Webhooks().serving(folder / "etc") as webhooks,
        Cluster(session, Timing(1.5, 30, width), webhooks).running() as cluster,
    ):
        yield cluster.play
