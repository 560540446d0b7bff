"""The node agent: puts the parts together and runs them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from kybern.backoff import Backoff
from kybern.client import kinds
from kybern.client.events import EventRecorder
from kybern.client.informer import Informer, Informers
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config import thresholds
from kybern.config.families import second_family
from kybern.config.models import NodeConfig
from node.agent import host
from node.agent.admission import Admission
from node.agent.context import NodeContext
from node.agent.environment import Environment
from node.agent.eviction import Evictions, Measure
from node.agent.gate import NetworkGate
from node.agent.image_garbage import ImageGarbage
from node.agent.image_volumes import ImageVolumes
from node.agent.images import ImageService
from node.agent.lease import NodeLease
from node.agent.log_links import LogLinks
from node.agent.measure import NodeMeasure
from node.agent.metrics import AgentMetrics
from node.agent.mirrors import Mirrors, is_mirror
from node.agent.node_status import Health, resources_of
from node.agent.observer import Observer
from node.agent.prober import NetworkProber
from node.agent.probes import Prober
from node.agent.registration import Registration
from node.agent.resizing import room_beside
from node.agent.shutdown import stop_pods
from node.agent.sources import ApiSources
from node.agent.static_pods import StaticPods
from node.agent.statuses import StatusWriter
from node.agent.workers import Workers
from node.network.interface import PodNetwork
from node.runtime.interface import Runtime, RuntimeFailure
from node.volumes.csi import CsiVolumes
from node.volumes.csi_drivers import Drivers
from node.volumes.expansion import Expander
from node.volumes.interface import Blocking, HostFacts, Mounter, run_in_thread
from node.volumes.manager import VolumeManager
from node.volumes.mounts import LinuxMounter
from node.volumes.reclaiming import Reclaimer

log = logging.getLogger(__name__)

_HEALTH_INTERVAL = 5.0


@dataclass(frozen=True)
class Edges:
    """What tests put something else in the place of."""

    blocking: Blocking = run_in_thread
    mounter: Mounter | None = None
    prober: Prober | None = None
    measure: Measure | None = None


class Agent:
    """Runs this node's pods until `run` is cancelled, and leaves their containers running.

    The caller starts the informers after constructing the agent. `gate` says whether the pod network is ready.
    """

    def __init__(
        self,
        config: NodeConfig,
        client: Client,
        clock: Clock,
        runtime: Runtime,
        network: PodNetwork,
        informers: Informers,
        *,
        gate: NetworkGate | None = None,
        edges: Edges | None = None,
    ) -> None:
        edges = edges or Edges()
        self._runtime = runtime
        self._gate = gate or NetworkGate()
        self._version = ""
        found = host.capacity(config.data_dir)
        size = (found.cpu_milli, found.memory_bytes, found.storage_bytes)
        facts = HostFacts(config.name, config.address, *size, second_family(config.cluster))
        sources = ApiSources(client)
        self._hooks = NetworkProber(runtime)
        # This node's pods; the network follows them as well.
        self.pods = Informer(client, kinds.PODS, fields=f"spec.nodeName={config.name}")
        self.registration = Registration(
            config, client, clock, informers.of(kinds.NODES), self._health, lambda: self._version
        )
        self._images = ImageService(runtime, sources)
        self._drivers = Drivers(
            client, lambda: (config.name, self.registration.uid), config.kubelet_dir, edges.blocking
        )
        csi = CsiVolumes(self._drivers, sources, sources.document, edges.blocking, config.kubelet_dir, config.name)
        starts = asyncio.Semaphore(config.parallel_starts)
        observer = Observer(runtime, network)
        self._node = NodeContext(
            config=config,
            clock=clock,
            runtime=runtime,
            network=network,
            gate=self._gate,
            observer=observer,
            admission=Admission(self.registration.node, self.pods.all, lambda uid: uid in observer.pods()),
            volumes=VolumeManager(
                config.data_dir,
                sources,
                facts,
                clock,
                edges.mounter or LinuxMounter(),
                edges.blocking,
                sources.document,
                ImageVolumes(runtime, self._images, edges.blocking).set_up,
                csi,
            ),
            images=self._images,
            environment=Environment(sources, facts),
            services=informers.of(kinds.SERVICES),
            statuses=StatusWriter(client, busy=starts.locked),
            events=EventRecorder(client, "kubelet", clock, host=config.name, busy=starts.locked),
            prober=edges.prober or self._hooks,
            hooks=self._hooks,
            host=facts,
            blocking=edges.blocking,
            starts=starts,
            sandbox_turns=asyncio.Semaphore(config.parallel_starts),
            read=sources.document,
            room=lambda pod: room_beside(pod, self.pods.all(), resources_of(config, found)[1]),
        )
        static = StaticPods(config.static_pods, config.name) if config.static_pods is not None else None
        self._mirrors = Mirrors(
            client,
            self._node.statuses,
            self.pods,
            lambda: static.documents if static is not None else {},
            lambda: (config.name, self.registration.uid),
        )
        self.workers = Workers(self._node, self.pods, static, replace(self._node, statuses=self._mirrors))
        self._lease = NodeLease(config, client, clock, lambda: self.registration.uid, self.workers.started.is_set)
        self.metrics = AgentMetrics(self._node, self.workers)
        measure = NodeMeasure(runtime, self._node.observer, self._node.volumes, config.data_dir, edges.blocking)
        self._garbage = ImageGarbage(runtime, clock, measure.image_usage)
        self._evictions = Evictions(
            thresholds.parse("eviction", config.eviction),
            edges.measure or measure,
            # Static pods are never evicted.
            lambda: (p for p in self.pods.all() if not p.finished and not p.deleting and not is_mirror(p)),
            self.workers.evict,
            lambda: self._garbage.collect(everything=True),
        )
        self._reclaimer = Reclaimer(client, config.name, self.pods.all, self._node.events, edges.blocking)
        self._expander = Expander(client, sources.document, csi, self.pods.all, self._node.events)
        logs = getattr(config.runtime, "log_directory", None)
        self._log_links = LogLinks(self._node.observer, logs, edges.blocking) if logs is not None else None
        # Set once the runtime has answered for the first time.
        self.runtime_ready = asyncio.Event()
        config.data_dir.mkdir(parents=True, exist_ok=True)

    async def run(self) -> None:
        """Run everything until cancelled."""
        parts: dict[str, Callable[[], Awaitable[None]]] = {
            "node lease": self._lease.run,
            "registration": self.registration.run,
            "pod informer": self.pods.run,
            "runtime health": self._watch_runtime,
            "runtime observer": self._node.observer.run,
            "pod statuses": self._node.statuses.run,
            "events": self._node.events.run,
            "pods": self._run_pods,
            "mirror pods": self._mirrors.run,
            "storage drivers": self._drivers.run,
            "local volumes": self._reclaimer.run,
            "volume expansion": self._expander.run,
            "volume metrics": self.metrics.run,
            "image garbage": self._garbage.run,
            "evictions": self._run_evictions,
        }
        if self._log_links is not None:
            parts["log links"] = self._log_links.run
        try:
            async with asyncio.TaskGroup() as tasks:
                for name, run in parts.items():
                    tasks.create_task(_supervise(name, run), name=name)
        finally:
            await self._images.close()

    async def _run_pods(self) -> None:
        # Not before the runtime is prepared: pods of the node's files would come before that.
        await self.runtime_ready.wait()
        await self.workers.run()

    async def _run_evictions(self) -> None:
        # A pod that has no worker yet cannot be evicted.
        await self.workers.started.wait()
        await self._evictions.run()

    async def ready(self) -> None:
        """Wait until the node is registered and the runtime answers."""
        await self.registration.registered.wait()
        await self.runtime_ready.wait()

    async def step_out(self, *, restarting: bool) -> None:
        """The agent stops while its pods keep running, as in an upgrade: keep them from being evicted meanwhile."""
        await self._lease.extend(restarting=restarting)

    async def shut_down(self, alive: Callable[[], None]) -> None:
        """The host goes down: end the pods in order; `alive` is called all the while."""
        self._closing = True
        self.registration.check()
        await stop_pods(self.workers, self._node.observer, self._node.config.shutdown_grace_seconds, alive)

    _closing = False

    def check(self) -> None:
        """The node's health may have changed: report it soon."""
        self.registration.check()

    def _health(self) -> Health:
        if self._closing:
            return Health("node is shutting down")
        problem = self._runtime_problem
        return Health("" if not problem else f"container runtime: {problem}", self._gate.problem)

    _runtime_problem = "it has not answered yet"

    async def _watch_runtime(self) -> None:
        prepared = False
        while True:
            try:
                async with asyncio.timeout(10.0):
                    version = await self._runtime.version()
                if not prepared:
                    await self._runtime.prepare()
                    prepared = True
                    # What it can do is known only now.
                    version = await self._runtime.version()
                problem = ""
                self._version = f"{version.name}://{version.version}"
                self._node.runtime_version = version
                self.runtime_ready.set()
            except RuntimeFailure as failure:
                problem = str(failure)
            except TimeoutError:
                problem = "it does not answer within 10 s"
            if problem != self._runtime_problem:
                self._runtime_problem = problem
                self.registration.check()
            await asyncio.sleep(_HEALTH_INTERVAL if not problem else 1.0)


async def _supervise(name: str, run: Callable[[], Awaitable[None]]) -> None:
    """Each part handles the failures that it knows; one that it does not know must not end the others."""
    backoff = Backoff(base=1.0, cap=30.0)
    while True:
        try:
            await run()
        except Exception:
            wait = backoff.next()
            log.exception("%s failed; starting it again in %.1f s", name, wait)
            await asyncio.sleep(wait)
