"""`kybern-node --config /etc/kybern/node.yaml`: runs this host's pods, and routes and names its services."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from kybern import daemon, pki
from kybern.api.types import Pod
from kybern.client import kinds
from kybern.client.informer import Informer, Informers
from kybern.client.interface import Client
from kybern.client.revocations import RevocationFollower
from kybern.client.settings import SettingsFollower
from kybern.clock import Clock, SystemClock
from kybern.config import validation
from kybern.config.addresses import split
from kybern.config.agent_files import CLAIM, REVOCATIONS_FILE
from kybern.config.live import LiveSettings
from kybern.config.loading import load
from kybern.config.models import CriRuntime as CriConfig
from kybern.config.models import DockerRuntime as DockerConfig
from kybern.config.models import NodeConfig
from kybern.config.rules import thresholds
from kybern.config.settings import KEY, NODE_RESTART, configz
from kybern.daemon import StartupError
from kybern.key import Key
from kybern.rpc.agents import AgentDialer
from kybern.rpc.revocations import RevokedCertificates
from kybern.rpc.tunnels import TunnelClient
from kybern.struct import replace
from kybern.version import version
from node.agent.agent import Agent
from node.agent.images.cluster import ClusterImages
from node.agent.network_gate import NetworkGate
from node.agent.nodestatus.claimant import Claimant, Standing
from node.agent.nodestatus.registration import NodeRegistration
from node.agent.nodestatus.status import NetworkHealth
from node.agent.prober.pauses import Pauses
from node.backup.lazy import steps_on_demand
from node.cleanup import clear
from node.connection.client import NodeClient
from node.connection.failover import Failover
from node.connection.stream import MasterStream
from node.disk.owner import DiskOwner
from node.health import checks as health
from node.heartbeat import BackupHeartbeat
from node.images.service import BlobService
from node.masters import MasterDiscovery
from node.netstack import NetworkStack
from node.network.fake import UnwiredPodNetwork
from node.network.interface import PodNetwork
from node.runtime.interface import Runtime
from node.serving.proxies import ProxiesClient
from node.serving.server import serving
from node.serving.service import FollowedChange
from node.serving.stats import Page
from node.standby import agent_lock, handover
from node.standby.extension import Caller
from node.volumes.fs.prober import measuring
from node.volumes.interface import run_in_thread
from node.volumes.trash_gate import volumes_of
from node.volumes.trash_keeper import TrashKeeper

NAME = "kybern-node"
_UNIT = "kybern-node.service"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the daemon; the result is the exit code."""
    parser = argparse.ArgumentParser(prog=NAME, description="Kybern's node agent: pods, service routing, cluster DNS.")
    parser.add_argument("--version", action="version", version=f"{NAME} {version()}")
    parser.add_argument("--config", type=Path, default=Path("/etc/kybern/node.yaml"), help="default: %(default)s")
    clearing = "instead of running: remove all pods, mounts and links that the agent made (`kybern reset` does this)"
    parser.add_argument("command", nargs="?", choices=["clear"], help=clearing)
    options = parser.parse_args(arguments)
    try:
        config = load(options.config, NodeConfig)
        if options.command:
            daemon.require_root("removing containers")
            return asyncio.run(clear_host(config))
        check(config)
    except StartupError as error:
        return daemon.fail(NAME, error)

    async def run(process: daemon.Daemon) -> None:
        with data_dir_lock(config.data_dir):
            await serve(config, process)

    return daemon.run(NAME, run, log_level=config.log.level, log_format=config.log.format)


async def clear_host(config: NodeConfig) -> int:
    """Remove everything that the agent created on this host; returns the exit code.

    Raises:
        StartupError: when an agent runs.
    """
    with data_dir_lock(config.data_dir):
        runtime = runtime_of(config, SystemClock())
        try:
            problems = await clear(config, runtime, print)
        finally:
            await runtime.close()
    for problem in problems:
        print(f"{NAME}: left behind: {problem}", file=sys.stderr)
    return 1 if problems else 0


def check(config: NodeConfig) -> None:
    """Check what can be checked before anything is opened; `load` has checked the settings.

    Raises:
        StartupError: when the certificate is not this node's, root is needed and not there, or a new node has a label
            that it may not set.
    """
    if not (config.data_dir / CLAIM).exists():
        try:
            validation.check_own_labels("labels", config.labels)
        except ValueError as error:
            raise StartupError(str(error)) from None
    if isinstance(config.runtime, DockerConfig | CriConfig) or config.network:
        daemon.require_root("running containers")
    identity = pki.check_files(config.tls.cert, config.tls.key, config.tls.ca, SystemClock().now())
    expected_name = pki.NODE_USER_PREFIX + config.name
    if identity.name != expected_name or pki.GROUP_NODES not in identity.groups:
        raise StartupError(
            f"the certificate {config.tls.cert} is that of {identity.name!r}, "
            f"but this node's must be that of {expected_name!r} in the group {pki.GROUP_NODES}"
        )


@contextlib.contextmanager
def data_dir_lock(data_dir: Path) -> Iterator[None]:
    """Hold the data directory: two agents on one would end each other's pods.

    Raises:
        StartupError: when the directory cannot be used, or another agent holds it.
    """
    descriptor = daemon.lock_data_dir(data_dir, agent_lock.FILE)
    try:
        agent_lock.mark(descriptor)
        yield
    finally:
        os.close(descriptor)


async def serve(config: NodeConfig, process: daemon.Daemon) -> None:
    """Run the node until the process is asked to stop; containers keep running."""
    clock = SystemClock()
    runtime = runtime_of(config, clock)
    client = NodeClient(config.masters, config.tls)
    informers = Informers(client)
    masters = MasterDiscovery(config, informers.of(kinds.ENDPOINT_SLICES), client.learn)
    to_peers = TunnelClient(config.tls, masters.addresses)
    pauses, closing = Pauses(), contextlib.AsyncExitStack()
    base, settings = config.cluster, LiveSettings(config.cluster)
    trash = _trash_keeper(config, settings, client, clock)
    try:
        # First: a database that a backup has left frozen or locked must not wait for a master.
        volume_step = await closing.enter_async_context(steps_on_demand(config.data_dir, runtime, pauses, trash))
        await masters.start()
        follower = SettingsFollower(client, base, settings, config.data_dir / KEY)
        await follower.start(pinned=NODE_RESTART)
        config = replace(config, cluster=settings.current)

        async def settings_page() -> Page:
            return Page("application/json", configz(base, settings.current))

        revoked = RevokedCertificates()
        revocations = RevocationFollower(client, revoked, config.data_dir / REVOCATIONS_FILE)
        blobs = BlobService(config, clock, to_peers.open, trash.disk.make_room if trash else None)
        async with (
            serving(
                config.agent_address,
                config.tls,
                runtime,
                client,
                clock,
                config.name,
                freebind=config.network,
                blobs=blobs,
                revoked=revoked,
            ) as (service, tunnels, proxies),
            network_of(config, client, clock, informers, settings) as network,
        ):
            images = ClusterImages(client, runtime, blobs)
            agent = Agent(
                config,
                client,
                clock,
                runtime,
                network.pods,
                informers,
                gate=network.gate,
                images=images,
                pauses=pauses,
                trash=trash,
                settings=settings,
            )
            speak_for(client, agent)
            client.on_tunnel = tunnels.open
            network.follow(agent.pods)
            network.report_to(agent.registration)
            network.follow_claim(agent.claim, config)
            network.follow_masters(client.failover)
            service.routes = network.routes
            service.log_archive = agent.log_archive
            service.volume_step = volume_step
            service.pages.add("configz", settings_page)
            service.pages.add_metrics("metrics", agent.metrics.volumes)
            service.pages.volumes = agent.metrics.volumes_by_pod
            service.pages.add_storage = agent.storage_summary.add_to
            service.pages.add_metrics("metrics/probes", agent.metrics.probes)
            if network.stack is not None:
                service.pages.add_metrics("metrics", network.stack.paths.metrics)
                service.pages.add_metrics("metrics", network.stack.proxy_metrics)
                service.proxy_stats = network.stack.proxy_stats
                service.connect = network.stack.connect
                service.published = network.stack.published
                service.access_log = network.stack.access_log
                proxies.has_stopped = network.stack.proxy_has_stopped
                to_proxies = ProxiesClient(AgentDialer(config.tls, to_peers.open), informers.of(kinds.NODES).all)
                closing.push_async_callback(to_proxies.close)
                agent.context.proxies_have_stopped = to_proxies.have_all_stopped
                network.stack.pod_servers.namespace_of = lambda pod: agent.context.pleg.network_namespace(pod.uid)
            node = _Node(config, client, agent, network, informers, masters, follower, revocations)
            await node.run(process)
    finally:
        await closing.aclose()
        await to_peers.close()
        await runtime.close()
        await client.close()


def _trash_keeper(config: NodeConfig, settings: LiveSettings, client: Client, clock: Clock) -> TrashKeeper | None:
    """None for a simulated node, which shares the host's folder of volumes with others."""
    if not isinstance(config.runtime, DockerConfig | CriConfig):
        return None
    disk = DiskOwner(thresholds.parse("eviction", config.eviction), measuring(run_in_thread))
    return TrashKeeper(config.data_dir, settings, disk, partial(volumes_of, client, config.name), clock)


def speak_for(client: NodeClient, agent: Agent) -> None:
    """Let heartbeats and writes carry the agent's claim, and the agent follow the masters' pace."""

    def send_claim() -> None:
        client.registration = agent.claim.registration

    agent.claim.on_change(send_claim)
    send_claim()
    agent.registration.refresh_interval = lambda: client.timing.refresh_interval


def runtime_of(config: NodeConfig, clock: Clock) -> Runtime:
    """The runtime that the configuration names."""
    # Only the one that is used is loaded.
    if isinstance(config.runtime, DockerConfig):
        from node.runtime.docker.runtime import DockerRuntime  # noqa: PLC0415

        return DockerRuntime(config.runtime, clock=clock)
    if isinstance(config.runtime, CriConfig):
        from node.runtime.cri.runtime import CriRuntime  # noqa: PLC0415

        return CriRuntime(config.runtime, clock=clock)
    from node.runtime.fake.runtime import FakeRuntime  # noqa: PLC0415

    return FakeRuntime(clock, config.runtime.start_seconds)


class Network:
    """The real network stack or its unwired stand-in; opens the gate when it is ready."""

    def __init__(
        self, pods: PodNetwork, ready: Callable[[], Awaitable[None]], stack: NetworkStack | None = None
    ) -> None:
        self.pods = pods
        self.gate = NetworkGate(ready=False)
        self._ready = ready
        self.stack = stack

    def follow(self, pods: Informer[Pod]) -> None:
        """Learn of this node's pods from the agent's informer; before it runs."""
        if self.stack is not None:
            self.stack.pods.follow(pods)

    def report_to(self, registration: NodeRegistration) -> None:
        """Put what the network observes into the node's conditions."""
        stack = self.stack
        if stack is not None:
            stack.on_change = registration.check
            registration.network_health = lambda: NetworkHealth(
                stack.address_problem, stack.degraded, stack.proxy_problem
            )

    def follow_claim(self, claim: Claimant, config: NodeConfig) -> None:
        """A machine that is not the node publishes no key, answers for no load balancer and asks for no time."""

        def changed() -> None:
            if self.stack is not None:
                held = claim.standing is Standing.HOLDS
                self.stack.set_claim(held=held, displaced=bool(claim.problem))
                self.stack.sockets.set_caller(Caller.of(config, claim.registration) if held else None)

        claim.on_change(changed)
        changed()

    def follow_masters(self, failover: Failover) -> None:
        """Learn from each connection to a master whether NAT lies in between."""

        def connected(stream: MasterStream) -> None:
            if self.stack is not None:
                self.stack.set_master(split(stream.master.address)[0], stream.seen_address)

        failover.on_stream = connected
        if failover.stream is not None:
            connected(failover.stream)

    def routes(self, service: Key) -> Sequence[FollowedChange]:
        """Since when the node follows a Service's endpoints."""
        return self.stack.proxier.following.of(service) if self.stack is not None else ()

    async def ready(self) -> None:
        """Wait until pods can be wired and services are routed."""
        await self._ready()
        self.gate.open()

    async def hand_over(self) -> None:
        """Let another process serve what pods and visitors need of this one."""
        if self.stack is not None:
            # Whoever stops the unit may want its ports on localhost for another program.
            stopped = await asyncio.to_thread(daemon.unit_is_stopping, _UNIT)
            await self.stack.sockets.hand_over(free_ports=stopped)

    async def run(self) -> None:
        """Run it until cancelled."""
        if self.stack is not None:
            await self.stack.run()


@asynccontextmanager
async def network_of(
    config: NodeConfig, client: Client, clock: Clock, informers: Informers, settings: LiveSettings
) -> AsyncIterator[Network]:
    """The network that the configuration asks for."""
    if not config.network:
        unwired = UnwiredPodNetwork(config.name, informers.of(kinds.NODES))
        yield Network(unwired, unwired.ready)
        return
    stack = NetworkStack(config, client, clock, informers, settings, outlives=True)
    try:
        yield Network(stack.pod_network, stack.ready, stack)
    finally:
        await stack.close()


@dataclass
class _Node:
    config: NodeConfig
    client: NodeClient
    agent: Agent
    network: Network
    informers: Informers
    masters: MasterDiscovery
    settings: SettingsFollower
    revocations: RevocationFollower

    async def run(self, process: daemon.Daemon) -> None:
        heartbeat = BackupHeartbeat(
            self.config, self.masters.addresses, lambda: self.client.registration, SystemClock()
        )
        checks = health.checks_of(self.config, SystemClock(), self.agent, self.client.failover, self.network.stack)
        async with asyncio.TaskGroup() as tasks:
            parts = [
                tasks.create_task(self.informers.run(), name="informers"),
                tasks.create_task(self.network.run(), name="network"),
                tasks.create_task(self.agent.run(), name="agent"),
                tasks.create_task(self.masters.run(), name="masters"),
                tasks.create_task(self.settings.run(), name="settings"),
                tasks.create_task(self.revocations.run(), name="revocations"),
                tasks.create_task(heartbeat.run(), name="backup-heartbeat"),
                tasks.create_task(health.run(checks, self.agent.check), name="checks"),
                tasks.create_task(self._become_ready(process), name="readiness"),
            ]
            await process.run_until_stopped()
            if shutting_down := await asyncio.to_thread(daemon.host_is_shutting_down):
                # systemd allows this unit less time than pods may need.
                wait = int((self.config.shutdown_grace_seconds + 30) * 1e6)
                daemon.notify(f"EXTEND_TIMEOUT_USEC={wait}")
                await self.agent.shut_down(lambda: daemon.notify("WATCHDOG=1"))
            else:
                restarting = await asyncio.to_thread(daemon.unit_is_restarting, _UNIT)
                await asyncio.gather(
                    self.agent.extend_lease(restarting=restarting), self.agent.hand_over(), self.network.hand_over()
                )
            for part in parts:
                part.cancel()
        if shutting_down:
            # No pod is left to ask, and its socket would keep the data directory's disk from being unmounted.
            await handover.dismiss(self.config.data_dir)

    async def _become_ready(self, process: daemon.Daemon) -> None:
        """Tell systemd when the node is ready, and why whenever this machine is not the node."""
        claim = self.agent.claim
        async with process.waiting(f"a master at {', '.join(self.masters.addresses())}"):
            while claim.standing is not Standing.HOLDS and not claim.problem:
                await claim.changed()
        while True:
            async with asyncio.TaskGroup() as tasks:
                report = tasks.create_task(self._report_status(process), name="status")
                await claim.changed()
                report.cancel()

    async def _report_status(self, process: daemon.Daemon) -> None:
        if problem := self.agent.claim.problem:
            process.ready(f"but idle: {problem}")
            return
        await self.agent.registration.registered.wait()
        await self.network.ready()
        self.agent.check()
        await self.agent.ready()
        process.ready(f"node {self.config.name}")


if __name__ == "__main__":
    sys.exit(main())
