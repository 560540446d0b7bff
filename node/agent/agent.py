"""The node agent: puts the parts together and runs them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from kybern.api.types import Pod
from kybern.client import kinds
from kybern.client.events import WARNING, EventRecorder
from kybern.client.informer import Informers
from kybern.client.interface import Client
from kybern.clock import Clock, until_tick
from kybern.config.live import LiveSettings
from kybern.config.models import FakeRuntime, NodeConfig
from kybern.config.rules import thresholds
from kybern.config.rules.dualstack import ipv6_ranges
from kybern.tasks import supervise
from node.agent.admission import PodAdmitter
from node.agent.api_sources import ApiSources
from node.agent.confinement import Confinement
from node.agent.containers.env import EnvironmentBuilder
from node.agent.containers.log_links import LogLinks
from node.agent.context import NodeContext
from node.agent.devices.manager import DeviceManager, NodeView
from node.agent.devices.plugins import PluginServer
from node.agent.devices.pod_resources import PodResourcesServer
from node.agent.eviction import oom_scores
from node.agent.eviction.allocatable import AllocatableEnforcer
from node.agent.eviction.manager import GRACE_SECONDS, EvictionManager, StatsProvider
from node.agent.eviction.stats import NodeStatsProvider
from node.agent.images.cluster import ClusterImages
from node.agent.images.gc import ImageGC
from node.agent.images.manager import ImageManager
from node.agent.images.own_images import OwnImages
from node.agent.images.pull_records import PullRecords
from node.agent.images.volumes import ImageVolumes
from node.agent.log_keeper import LogKeeper
from node.agent.metrics import AgentMetrics
from node.agent.network_gate import NetworkGate
from node.agent.node_pods import NodePods
from node.agent.nodestatus import machine_info
from node.agent.nodestatus.claim_rules import Machine
from node.agent.nodestatus.claimant import Claimant, Standing
from node.agent.nodestatus.lease import NodeLease
from node.agent.nodestatus.registration import NodeRegistration
from node.agent.nodestatus.status import NodeHealth, eviction_margin, resources_of
from node.agent.pleg import PLEG
from node.agent.pod.workers import PodWorkers
from node.agent.pod_range import follow_pod_range
from node.agent.prober.pauses import Pauses
from node.agent.prober.prober import NetworkProber
from node.agent.prober.worker import Prober
from node.agent.replication import AgentReplication
from node.agent.runtime_health import RuntimeHealth
from node.agent.shutdown import stop_pods
from node.agent.slots import Cleanups, Slots
from node.agent.state.model import EVICTED, SANDBOX, Eviction
from node.agent.state.resize import allocation_without
from node.agent.staticpods.file_source import StaticPodSource, is_static
from node.agent.staticpods.mirror_pods import MirrorPodManager, is_mirror
from node.agent.status.images import node_images
from node.agent.status.manager import StatusManager
from node.agent.storage_summary import StorageSummary
from node.agent.uptake import Uptake
from node.disk.owner import DiskOwner, Measure
from node.network.interface import PodNetwork
from node.runtime.interface import ContainerRuntimeError, Runtime, RuntimeVersion
from node.runtime.logs.archive import LogArchive
from node.runtime.parent_cgroup import ParentGroup
from node.volumes.csi import CsiVolumes
from node.volumes.csi_drivers import DriverRegistry
from node.volumes.csi_expansion import NodeExpander
from node.volumes.fs.mounts import LinuxMounter
from node.volumes.fs.prober import measuring
from node.volumes.interface import Blocking, HostFacts, Mounter, run_in_thread
from node.volumes.kubelet_layout import KubeletLayout
from node.volumes.manager import VolumeManager
from node.volumes.overfull import Culprit
from node.volumes.persistent import writes_to
from node.volumes.reclaimer import Reclaimer
from node.volumes.replicated.host import has_drbd
from node.volumes.trash_keeper import TrashKeeper

log = logging.getLogger(__name__)

# How many waiting events are sent together, as after the start of many pods.
_EVENT_BATCH = 48
_FAILURES_UNTIL_TRIAL = 3
_IMAGE_LIST_INTERVAL = 30.0


@dataclass(frozen=True)
class AgentDependencies:
    """The parts that tests replace."""

    blocking: Blocking = run_in_thread
    mounter: Mounter | None = None
    prober: Prober | None = None
    measure: StatsProvider | None = None
    machine: Machine | None = None
    space: Measure | None = None


class Agent:
    """Runs this node's pods until `run` is cancelled, and leaves their containers running.

    The caller starts the informers after constructing the agent. `gate` says whether the pod network is ready.
    Without `trash`, the data of deleted claims is erased at once.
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
        dependencies: AgentDependencies | None = None,
        images: ClusterImages | None = None,
        pauses: Pauses | None = None,
        trash: TrashKeeper | None = None,
        settings: LiveSettings | None = None,
    ) -> None:
        self._settings = settings or LiveSettings(config.cluster)
        self.trash = trash
        self.pauses = pauses or Pauses()
        dependencies = dependencies or AgentDependencies()
        self._runtime = runtime
        self._gate = gate or NetworkGate()
        self._version = ""
        self._closing = False
        self._disk_problem, self._disk_full = "", False
        sources = ApiSources(client)
        confined = Confinement(client, clock).applies
        self._hooks = NetworkProber(runtime, confined, sources)
        # This node's pods; the network follows them as well.
        self.pods = NodePods(client, config.name)
        has_logs = not isinstance(config.runtime, FakeRuntime)
        self.log_archive = LogArchive(config.data_dir / "logs", config.kept_logs) if has_logs else None
        self._build_registration(config, client, clock, informers, dependencies)
        records = PullRecords(config.data_dir / "image-pulls.json", dependencies.blocking)
        verify = config.image_pull_credentials_verification != "NeverVerify"
        self._own_images = own = OwnImages(config.data_dir / "own-images.json", dependencies.blocking)
        self._images = ImageManager(
            runtime, sources, records, dependencies.blocking, verify=verify, cluster=images, confined=confined, own=own
        )
        self._drivers = DriverRegistry(
            client, lambda: (config.name, self.registration.uid), config.kubelet_dir, dependencies.blocking
        )
        csi = CsiVolumes(
            self._drivers, sources, sources.document, dependencies.blocking, config.kubelet_dir, config.name
        )
        self._node = self._build_context(config, client, clock, network, informers, sources, csi, dependencies)
        self._replication: AgentReplication | None = None
        # Simulated nodes share one host, and its kernel.
        if config.network and has_logs:
            self._replication = AgentReplication(self._node, client, informers.of(kinds.NODES), self.pods, trash)
            self._node.volumes.persistent.replicator = self._replication.replicator
            self.registration.has_drbd = has_drbd
        self.devices = self._node.devices
        self.registration.devices = self.devices.counts
        self._device_plugins = PluginServer(config.kubelet_dir, self.devices.register, dependencies.blocking)
        self._drivers.device_plugins = self._device_plugins.connect
        static = StaticPodSource(config.static_pods, config.name) if config.static_pods is not None else None
        if static is not None:
            # They outlive the Node, as under a kubelet, but must not run on two machines.
            static.enabled = lambda: self.claim.standing is not Standing.REFUSED
            if self._node.log_keeper is not None:
                self._node.log_keeper.static_pods = lambda: static.documents
        self._mirrors = MirrorPodManager(
            client,
            self._node.statuses,
            self.pods,
            lambda: static.documents if static is not None else {},
            lambda: (config.name, self.registration.uid),
        )
        self.workers = PodWorkers(self._node, self.pods, static, replace(self._node, statuses=self._mirrors))
        self._uptake = Uptake(self.pods, self.workers, clock)
        self._lease = NodeLease(config, client, clock, lambda: self.registration.uid, self.workers.started.is_set)
        self.metrics = AgentMetrics(self._node, self.workers)
        self._build_housekeeping(client, sources, csi, dependencies)
        self._runtime_health = RuntimeHealth(runtime, self._node.pleg, self._sandboxes_fail)
        self._runtime_health.on_version, self._runtime_health.on_change = self._learn_version, self.check
        # Set once the runtime has answered for the first time.
        self.runtime_ready = self._runtime_health.ready

    def _build_registration(
        self, config: NodeConfig, client: Client, clock: Clock, informers: Informers, dependencies: AgentDependencies
    ) -> None:
        config.data_dir.mkdir(parents=True, exist_ok=True)
        nodes, me = (
            informers.of(kinds.NODES),
            dependencies.machine or machine_info.machine(config.data_dir, config.address),
        )
        self.claim = Claimant(config, client, clock, nodes, me, dependencies.blocking)
        self.claim.on_change(self._report_standing)
        self.registration = NodeRegistration(
            config, client, clock, nodes, self.claim, self._health, lambda: self._version
        )
        self.registration.settings = lambda: self._settings.current
        self.registration.on_registered = lambda node: self._drivers.republish(node, replaces=self.claim.replaces)

    def _build_context(
        self,
        config: NodeConfig,
        client: Client,
        clock: Clock,
        network: PodNetwork,
        informers: Informers,
        sources: ApiSources,
        csi: CsiVolumes,
        dependencies: AgentDependencies,
    ) -> NodeContext:
        runtime = self._runtime
        capacity = machine_info.capacity(config.data_dir)
        self._allocatable = AllocatableEnforcer(config, capacity, dependencies.blocking, self._pods_have_limits)
        margin = eviction_margin(config, thresholds.MEMORY, capacity.memory_bytes)
        size = (capacity.cpu_milli, capacity.memory_bytes, capacity.storage_bytes)
        facts = HostFacts(config.name, config.address, *size, ipv6_ranges(config.cluster), config.tls.ca)
        starts = Slots(config.parallel_starts)
        statuses = StatusManager(client, busy=starts.locked)
        pleg = PLEG(runtime, network)
        devices = self._build_devices(config, pleg, dependencies.blocking)
        archive, mounter = self.log_archive, dependencies.mounter or LinuxMounter()
        keeper = LogKeeper(archive, client, self.pods, pleg, clock, dependencies.blocking) if archive else None
        return NodeContext(
            log_keeper=keeper,
            process_bound=self._allocatable.process_bound,
            config=config,
            settings=self._settings,
            clock=clock,
            runtime=runtime,
            network=network,
            gate=self._gate,
            pleg=pleg,
            admission=PodAdmitter(
                self.registration.node,
                self.pods.all,
                lambda uid: uid in pleg.pods(),
                devices,
                config.allowed_unsafe_sysctls,
            ),
            volumes=VolumeManager(
                config.data_dir,
                sources,
                facts,
                clock,
                mounter,
                dependencies.blocking,
                sources.document,
                ImageVolumes(runtime, self._images, dependencies.blocking).set_up,
                csi,
                # Simulated nodes share one host, and its folder.
                None if isinstance(config.runtime, FakeRuntime) else KubeletLayout(config.kubelet_dir, mounter),
            ),
            devices=devices,
            images=self._images,
            environment=EnvironmentBuilder(sources, facts, dependencies.blocking),
            services=informers.of(kinds.SERVICES),
            slices=informers.of(kinds.ENDPOINT_SLICES),
            statuses=statuses,
            events=EventRecorder(client, "kubelet", clock, host=config.name, busy=starts.locked, batch=_EVENT_BATCH),
            prober=dependencies.prober or self._hooks,
            hooks=self._hooks,
            pauses=self.pauses,
            host=facts,
            blocking=dependencies.blocking,
            starts=starts,
            sandbox_slots=Slots(config.parallel_starts),
            cleanups=Cleanups(config.parallel_starts, statuses.is_deleting),
            read=sources.document,
            room=lambda pod: allocation_without(pod, self.pods.all(), resources_of(config, capacity)[1], margin),
        )

    def _build_devices(self, config: NodeConfig, pleg: PLEG, blocking: Blocking) -> DeviceManager:
        def active_pods() -> list[Pod]:
            static = (worker.pod for worker in self.workers if is_static(worker.pod))
            pods = (*self.pods.all(), *static)
            return [pod for pod in pods if not pod.finished and not pod.deleting]

        def synced() -> bool:
            return self.workers.started.is_set()

        view = NodeView(active_pods, synced, pleg.pods, self.registration.node, self.registration.check)
        return DeviceManager(config.data_dir / "devices.json", machine_info.boot_id(), view, blocking)

    def _build_housekeeping(
        self, client: Client, sources: ApiSources, csi: CsiVolumes, dependencies: AgentDependencies
    ) -> None:
        """Image garbage collection, eviction, reclaiming and expanding volumes, and links to logs."""
        config, clock, runtime = self._node.config, self._node.clock, self._runtime
        stats_provider = NodeStatsProvider(
            runtime, self._node.pleg, self._node.volumes, config.data_dir, dependencies.blocking
        )
        stats_provider.pods_memory = self._allocatable.available
        blocking = dependencies.blocking
        self.storage_summary = StorageSummary(stats_provider, self._unfinished_pods, config.data_dir, clock, blocking)
        self._image_gc = ImageGC(runtime, clock, stats_provider.images, self._own_images, self._images.prune_records)
        measure, limits = dependencies.measure or stats_provider, thresholds.parse("eviction", config.eviction)

        space = dependencies.space or measuring(blocking)
        self.disk = self.trash.disk if self.trash is not None else DiskOwner(limits, space)
        self.disk.add(self._image_gc)
        if self._node.log_keeper is not None:
            self.disk.add(self._node.log_keeper)
        if self.trash is not None:
            self.trash.overfull.stop = self._evict_writers
            self._node.volumes.persistent.refusal = self.trash.overfull.refusal

        async def reclaim() -> None:
            low = self._eviction_manager.low
            pressed = [config.data_dir] if low & {thresholds.NODE_DISK, thresholds.NODE_INODES} else []
            if low & {thresholds.IMAGE_DISK, thresholds.IMAGE_INODES}:
                pressed.append(await stats_provider.images())
            await self.disk.free_short_disks(pressed)

        self._eviction_manager = EvictionManager(
            limits,
            measure,
            # Static pods are never evicted.
            lambda: (p for p in self.pods.all() if not p.finished and not p.deleting and not is_mirror(p)),
            self.workers.evict,
            reclaim,
            self.workers.is_cleaned_up,
        )
        self._eviction_manager.on_change = self.registration.check
        self.registration.low_signals = self._low_signals
        self._reclaimer = Reclaimer(
            client, config.name, self.pods, self._node.events, blocking, self._node.volumes.placement, self.trash
        )
        self._expander = NodeExpander(client, sources.document, csi, self.pods.all, self._node.events)
        self._node.volumes.grow = self._expander.grow
        logs = getattr(config.runtime, "log_directory", None)
        self._log_links = LogLinks(self._node.pleg, logs, dependencies.blocking) if logs is not None else None

    def _evict_writers(self, culprit: Culprit) -> None:
        for pod in self._unfinished_pods():
            if writes_to(pod, culprit.excess.claim):
                self.workers.evict(pod, Eviction(EVICTED, f"The {culprit}. ", GRACE_SECONDS, disruption=False))

    async def run(self) -> None:
        """Run everything until cancelled."""
        parts: dict[str, Callable[[], Awaitable[None]]] = {
            "registration": self.registration.run,
            "node": self._follow_claim,
            "runtime health": self._runtime_health.run,
            "runtime observer": self._node.pleg.run,
            "events": self._node.events.run,
            "pods": self._run_pods,
            "storage drivers": self._drivers.run,
            "devices": self.devices.run,
            "volume metrics": self.metrics.run,
            "storage summary": self.storage_summary.run,
            "image garbage": self._image_gc.run,
            "disk room": self.disk.run,
            "evictions": self._run_evictions,
            "allocatable": self._run_allocatable,
            "image list": self._report_images,
        }
        # Simulated nodes share one host, and its folder.
        if not isinstance(self._node.config.runtime, FakeRuntime):
            parts["OOM scores"] = lambda: oom_scores.run(self._node, self._unfinished_pods, lambda: self.pods_group)
            parts["device plugins"] = self._device_plugins.run
            folder, blocking = self._node.config.kubelet_dir, self._node.blocking
            parts["pod resources"] = PodResourcesServer(folder, self.devices, self._unfinished_pods, blocking).run
        if self.trash is not None:
            parts["trash"] = self.trash.run
        if self._log_links is not None:
            parts["log links"] = self._log_links.run
        if self._node.log_keeper is not None:
            parts["kept logs"] = self._node.log_keeper.run
        try:
            async with asyncio.TaskGroup() as tasks:
                for name, run in parts.items():
                    tasks.create_task(supervise(name, run), name=name)
        finally:
            await self._images.close()

    async def _follow_claim(self) -> None:
        """Act as the node while this machine holds the claim, and remove the pods when it has lost that."""
        while True:
            standing = self.claim.standing
            if standing is Standing.HOLDS:
                async with asyncio.TaskGroup() as tasks:
                    parts = [tasks.create_task(supervise(n, run), name=n) for n, run in self._holders_parts().items()]
                    await self.claim.leaves(standing)
                    for part in parts:
                        part.cancel()
                continue
            if standing is not Standing.UNDECIDED:
                self.pods.withdraw()
            await self.claim.leaves(standing)

    def _holders_parts(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """All that follows the node's pods or writes in its name."""
        config = self._node.config
        parts: dict[str, Callable[[], Awaitable[None]]] = {
            "node lease": self._lease.run,
            "pod informer": self.pods.run,
            "pod statuses": self._node.statuses.run,
            "mirror pods": self._mirrors.run,
            "local volumes": self._reclaimer.run,
            "volume expansion": self._expander.run,
        }
        if self._replication is not None:
            parts["replicated volumes"] = self._replication.run
        # A CNI plugin need not keep to the range.
        if config.cluster.pod_transport != "cni":
            parts["pod range"] = lambda: follow_pod_range(self._node, self.registration.node)
        return parts

    def _report_standing(self) -> None:
        node = self.claim.node
        if self.claim.standing is Standing.REFUSED and node is not None:
            text = f"The agent at {self._node.config.address} says: {self.claim.problem}"
            self._node.events.record(node, "DuplicateNode", text, type=WARNING)

    async def _run_pods(self) -> None:
        # Not before the runtime is prepared: pods of the node's files would come before that.
        await self.runtime_ready.wait()
        await self._allocatable.sync()
        await self.workers.run()

    async def _run_allocatable(self) -> None:
        await self.runtime_ready.wait()
        await self._allocatable.run()

    async def _run_evictions(self) -> None:
        # A pod that has no worker yet cannot be evicted.
        await self.workers.started.wait()
        await self._eviction_manager.run()

    async def _report_images(self) -> None:
        await self.runtime_ready.wait()
        while True:
            with contextlib.suppress(ContainerRuntimeError):
                self.registration.images = node_images(await self._runtime.images())
            await asyncio.sleep(until_tick(_IMAGE_LIST_INTERVAL))

    async def ready(self) -> None:
        """Wait until the node is registered and the runtime answers."""
        await self.registration.registered.wait()
        await self.runtime_ready.wait()

    async def extend_lease(self, *, restarting: bool) -> None:
        """The agent stops while its pods keep running, as in an upgrade: keep them from being evicted meanwhile."""
        if self.claim.standing is Standing.HOLDS:
            await self._lease.extend(restarting=restarting)

    async def hand_over(self) -> None:
        """The agent stops while its pods keep running: leave their replicated volumes to the next agent."""
        if self._replication is not None:
            await self._replication.replicator.hand_over()

    async def shut_down(self, alive: Callable[[], None]) -> None:
        """The host goes down: end the pods in order; `alive` is called all the while."""
        self._closing = True
        await self.registration.announce_shutdown()
        self.registration.check()
        await stop_pods(self.workers, self._node.pleg, self._node.config.shutdown_grace_seconds, alive)
        if self._replication is not None:
            await self._replication.replicator.shut_down()

    def check(self) -> None:
        """The node's health may have changed: report it soon."""
        self.registration.check()

    @property
    def context(self) -> NodeContext:
        """The parts that work on pods."""
        return self._node

    @property
    def pods_group(self) -> ParentGroup | None:
        """The control group above all pods, once the runtime has named it."""
        return self._allocatable.group

    def set_disk_state(self, problem: str, *, full: bool) -> None:
        """Why a disk that pods need takes no writes, which makes the node not ready, and whether one is full."""
        if (problem, full) != (self._disk_problem, self._disk_full):
            self._disk_problem, self._disk_full = problem, full
            self.registration.check()

    def _health(self) -> NodeHealth:
        if self._closing:
            return NodeHealth("node is shutting down")
        problem = self._runtime_health.problem
        of_pods = self._uptake.problem(is_possible=bool(self.registration.uid) and not problem)
        return NodeHealth(problem and f"container runtime: {problem}", self._gate.problem, self._disk_problem, of_pods)

    def _low_signals(self) -> frozenset[str]:
        return self._eviction_manager.low | ({thresholds.NODE_DISK} if self._disk_full else set())

    def _unfinished_pods(self) -> list[Pod]:
        return [worker.pod for worker in self.workers if not worker.pod.finished and not worker.released]

    def _sandboxes_fail(self) -> bool:
        failures = (worker.failures.get(SANDBOX) for worker in self.workers)
        return any(f is not None and f.count >= _FAILURES_UNTIL_TRIAL for f in failures)

    def _pods_have_limits(self) -> bool:
        return any("memory" in c.resources.limits for worker in self.workers for c in worker.pod.spec.containers)

    def _learn_version(self, version: RuntimeVersion) -> None:
        self._version = f"{version.name}://{version.version}"
        self._node.runtime_version = version
        self.registration.reads_images = version.reads_images
        if version.cgroup_parent and self._allocatable.group is None:
            self._allocatable.group = ParentGroup(version.cgroup_parent, runtime=version.name)
