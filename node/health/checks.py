"""Runs the node's periodic checks. The agent publishes what they report."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from kybern.client.informer import Informer
from kybern.clock import Clock, until_tick
from kybern.config.models import FakeRuntime, NodeConfig
from kybern.findings import Finding
from kybern.problems import FindingSet
from kybern.tasks import supervise
from node.agent.agent import Agent
from node.connection.failover import Failover
from node.health import certificate, devices, firewall, pods, visits
from node.health.claims import ClaimSizeCheck
from node.health.copies import StrayCopyCheck, write_caches
from node.health.directories import StrayDirectoryCheck
from node.health.disks import DiskCheck
from node.health.growth import GrowthCheck
from node.health.masters import MasterCheck
from node.health.pod_network import PodNetworkCheck, switched_off
from node.health.shared import SharedResourceCheck
from node.health.trash import TrashCheck, shortages
from node.health.volumes import VolumeCheck
from node.netstack import NetworkStack


@dataclass(frozen=True, slots=True)
class Check:
    """A periodic health check of the node.

    `look` runs every `interval` seconds, and a finding is reported once it has lasted for `after` seconds.
    """

    name: str
    look: Callable[[], Awaitable[Sequence[Finding]]]
    interval: float
    after: float = 0.0


def checks_of(
    config: NodeConfig, clock: Clock, agent: Agent, failover: Failover, stack: NetworkStack | None
) -> list[Check]:
    """Build the list of a node's health checks.

    The intervals are multiples of each other, so that an idle agent wakes rarely.
    """

    def informers() -> list[Informer[Any]]:
        """Return the informers whose watches are checked; none until the node is registered."""
        return [agent.pods, *(stack.followed if stack is not None else ())] if agent.registration.uid else []

    masters, note_expiry = MasterCheck(failover, informers), agent.registration.note_certificate_expiry
    checks = [
        Check("certificate", partial(certificate.look, config.tls, clock, agent.context.blocking), 30),
        Check("expiry", partial(certificate.report_expiry, config.tls, agent.context.blocking, note_expiry), 30),
        Check("masters", masters.look, 10, after=25),
        Check("pods", partial(pods.look, agent.workers, clock), 30),
        Check("containers", partial(pods.omitted, agent), 10),
        Check("paused containers", partial(pods.paused, agent), 10, after=15),
        Check("pulls", partial(pods.pulls, agent), 30),
        Check("devices", partial(devices.look, config.name, agent.devices.counts), 10, after=30),
    ]
    volumes, root = agent.context.volumes, Path(config.cluster.volumes_dir)
    replicator = volumes.persistent.replicator
    # Simulated nodes share one host.
    if not isinstance(config.runtime, FakeRuntime):
        disks, claims, shared = DiskCheck(agent), ClaimSizeCheck(agent), SharedResourceCheck(agent)

        async def folders() -> list[Path]:
            return [*await disks.folders(), root]

        growth = GrowthCheck(config.data_dir, agent.disk, folders, lambda: claims.sizes, clock, agent.context.blocking)
        directories = StrayDirectoryCheck(volumes.sources.client, config.name, volumes.placement, root, replicator)
        checks += [
            Check("disk writes", disks.look, 10),
            # Removing unused images may be enough.
            Check("disk space", disks.shortages, 10, after=25),
            Check("volumes", VolumeCheck(agent, lambda: disks.devices).look, 30),
            # The source of a transfer has no volume until it is deleted, so two looks must see a directory.
            Check("directories of volumes", directories.look, 30, after=35),
            Check("shared resources", shared.look, 30),
            Check("writes of containers", shared.writes, 10, after=15),
            Check("claim sizes", claims.look, 30),
            Check("growth of disks", growth.look, 10),
            Check("trash", TrashCheck(volumes.placement.trash, root, replicator, agent.context.blocking).look, 30),
        ]
    if agent.trash is not None:
        checks.append(Check("purges", partial(shortages, agent.trash, agent.context.blocking), 10))
    if replicator is not None:
        strays = StrayCopyCheck(replicator, root, agent.context.blocking)
        # The delay lets the agent remove the devices of such copies first.
        checks.append(Check("copies of volumes", strays.look, 30, after=75))
        # A new device has its cache on for a moment.
        checks.append(Check("write caches", partial(write_caches, replicator), 10, after=15))
    if stack is not None:
        network = PodNetworkCheck(stack, partial(pods.plain_namespaces, agent), lambda: masters.connected)
        checks += [
            Check("network", stack.findings, 10, after=15),
            Check("name servers", stack.silent_name_servers, 10, after=25),
            Check("pod network", network.look, 10, after=25),
            # Two looks must fail.
            Check("Ingress proxy", partial(visits.of_proxy, stack.proxy_entrance), 30, after=35),
            Check("routing of Services", partial(visits.of_services, stack.informers), 30, after=35),
            Check("firewall", partial(firewall.look, stack.proxy_ports, stack.load_balancers), 30),
        ]
    elif not isinstance(config.runtime, FakeRuntime):
        checks.append(Check("network", switched_off, 300))
    return checks


async def run(checks: Sequence[Check], on_change: Callable[[], None]) -> None:
    """Run each health check periodically in its own task, until cancelled.

    A check that hangs or crashes delays no other check.
    """
    async with asyncio.TaskGroup() as tasks:
        for check in checks:
            name = f"the check of {check.name}"
            tasks.create_task(supervise(name, partial(_repeat, check, FindingSet(check.after), on_change)), name=name)


async def _repeat(check: Check, findings: FindingSet, on_change: Callable[[], None]) -> None:
    """Run one check at its interval for ever, and call `on_change` whenever its findings change."""
    while True:
        if findings.replace(await check.look()):
            on_change()
        await asyncio.sleep(until_tick(check.interval))
