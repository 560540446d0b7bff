"""Runs the scheduler and the controllers on the elected master only, with their writes fenced."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from random import Random

from kybern import daemon
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.client.interface import Client
from kybern.client.leader import LeaderElector, Leadership
from kybern.client.store import StoreClient
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, ControllersConfig, SchedulerConfig
from kybern.key import Key
from kybern.pki import KeyPair
from kybern.problems import problems
from kybern.rpc.agents import AgentDialer
from kybern.timing import LONE_MASTER_PATIENCE
from master.controllers.api.namespaces import Sweep
from master.controllers.autoscaling.metrics_client import ApiGetter, no_metrics_api
from master.controllers.main import run_controllers
from master.controllers.nodes.monitor import NodeMonitor
from master.controllers.nodes.relay import Relay
from master.controllers.reboots.machines import MachineAccess
from master.heartbeats import Heartbeats
from master.scheduler.main import run_scheduler

SCHEDULER = "scheduler"
CONTROLLERS = "controllers"
# The Lease whose holder runs the controllers.
ELECTION = Key("kube-system", "kybern-controllers")
# The settings that the election and the controllers read only when they start.
READ_AT_START = (
    "load_balancer_addresses", "cloud_provider", "node_lease_interval", "node_grace_period",
    "default_toleration_seconds", "leader_lease", "volumes_dir", "drill",
)  # fmt: skip


def lease_of(components: Sequence[str]) -> Key:
    """The Lease that is held: one for both, or the scheduler's own when it runs without the controllers."""
    return ELECTION if CONTROLLERS in components else Key("kube-system", "kybern-scheduler")


class LeaderElectedComponents:
    """Takes part in the election and runs the components while this master leads."""

    def __init__(
        self,
        components: Sequence[str],
        identity: str,
        *,
        scheduler: Client,
        controllers: Client,
        cluster: Cluster,
        clock: Clock,
        ca_pem: bytes,
        scheduling: SchedulerConfig | None = None,
        controlling: ControllersConfig | None = None,
        authority: Callable[[], KeyPair | None] = lambda: None,
        ask: ApiGetter = no_metrics_api,
        sweep: Sweep | None = None,
        store: StoreClient | None = None,
        settings: LiveSettings | None = None,
        dialer: AgentDialer | None = None,
        heartbeats: Heartbeats | None = None,
        relay: Relay | None = None,
        machines: MachineAccess | None = None,
        rng: Random | None = None,
        is_alone: Callable[[], bool] = lambda: False,
    ) -> None:
        """`is_alone` says whether this is the cluster's only master."""
        self._identity = identity
        self._is_alone = is_alone
        self._rng = rng or Random()  # noqa: S311 - jitter
        self._heartbeats, self._relay = heartbeats, relay
        self._settings = settings
        self._components = components
        self._scheduler = scheduler
        self._controllers = controllers
        self._cluster = cluster
        self._clock = clock
        self._ca_pem = ca_pem
        self._scheduler_config = scheduling
        self._controllers_config = controlling
        self._load_ca = authority
        self._ask = ask
        self._sweep = sweep
        self._dialer, self._machines = dialer, machines
        elector = controllers if CONTROLLERS in components else scheduler
        self._elector = LeaderElector(
            elector, lease_of(components), identity, clock, duration=cluster.leader_lease, extension=self._extension,
            store=store,
        )  # fmt: skip

    async def run(self) -> None:
        """Campaign and lead until cancelled."""
        await self._elector.run(self._lead)

    def _extension(self) -> float:
        if self._is_alone():
            return LONE_MASTER_PATIENCE
        return self._heartbeats.extension() if self._heartbeats is not None else 0.0

    def _min_grace(self, node: str) -> float:
        """A node with this master's name is on this machine, which is evidently running."""
        return LONE_MASTER_PATIENCE if node == self._identity and self._is_alone() else 0.0

    async def _lead(self, leadership: Leadership) -> None:
        with problems().scope():
            await self._run_components(leadership)

    async def _run_components(self, leadership: Leadership) -> None:
        # The controllers may read everything; the scheduler reads the same caches and writes in its own name.
        reader = self._controllers if CONTROLLERS in self._components else self._scheduler
        informers = Informers(reader)

        def context(client: Client) -> ControllerContext:
            return ControllerContext(
                client,
                informers,
                self._cluster,
                self._clock,
                self._rng,
                leadership.fence,
                self._settings,
            )

        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(informers.run(), name="informers")
                if CONTROLLERS in self._components:
                    tasks.create_task(self._control(context(self._controllers), leadership), name=CONTROLLERS)
                if SCHEDULER in self._components:
                    tasks.create_task(run_scheduler(context(self._scheduler), self._scheduler_config), name=SCHEDULER)
        finally:
            # Controllers and their informers refer to each other.
            daemon.thaw_gc()

    async def _control(self, context: ControllerContext, leadership: Leadership) -> None:
        await run_controllers(
            context,
            ca_pem=self._ca_pem,
            config=self._controllers_config,
            authority=self._load_ca,
            ask=self._ask,
            sweep=self._sweep,
            dialer=self._dialer,
            machines=self._machines,
            monitor=NodeMonitor(context, self._heartbeats, self._relay, lambda: leadership.remaining, self._min_grace),
        )
