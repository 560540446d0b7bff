"""`kybern-node clear`: removes everything that the agent created, when a host leaves its cluster. Idempotent.

Pods with their containers and logs, mounts of volumes, our CNI plugin, links, rules and routes. Images stay. The agent
must be stopped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any

from kybern.config.models import CriRuntime, NodeConfig
from kybern.pb.cri.runtime_pb2 import StatusRequest
from node.agent.containers import log_links
from node.agent.devices import plugins, pod_resources
from node.netstack_cleanup import clean_up
from node.network.linux.commands import RoutingError
from node.network.pods.cni import cni_wiring
from node.proxy.ingress.haproxy.process import FOLDER, Haproxy
from node.runtime import drop_ins, pod_cgroups
from node.runtime.cri import convert, setup
from node.runtime.interface import ContainerRuntimeError, Runtime
from node.runtime.rpc.client import CriClient
from node.standby import handover
from node.volumes import csi_drivers
from node.volumes.fs.mounts import LinuxMounter, mount_points
from node.volumes.interface import VolumeError
from node.volumes.kubelet_layout import KubeletLayout
from node.volumes.replicated import drbd
from node.volumes.replicated.host import ThisHost

# Pods removed concurrently; engines cope badly with more.
_MAX_PARALLEL_REMOVALS = 8


async def clear(config: NodeConfig, runtime: Runtime, report: Callable[[str], None]) -> list[str]:
    """Remove it, and say how much there was; returns what could not be removed, and why."""
    problems = []
    try:
        report(f"pods: {await _remove_pods(runtime)} removed")
        # A simulated runtime has no cgroups.
        if (parent := getattr(config.runtime, "cgroup_parent", None)) is not None:
            await asyncio.to_thread(drop_ins.remove_all)
        # A group that the configuration names is somebody else's.
        if parent == "":
            await asyncio.to_thread(pod_cgroups.remove_default_parent)
    except ContainerRuntimeError as error:
        problems.append(f"pods: {error}")
    try:
        if (logs := getattr(config.runtime, "log_directory", None)) is not None:
            _remove_log_links(logs)
            report(f"links to logs in {logs}: removed")
        if isinstance(config.runtime, CriRuntime):
            report(f"CNI files: {_remove_cni_files(await _cri_settings(config.runtime.endpoint))} removed")
    except (OSError, ContainerRuntimeError) as error:
        problems.append(f"files: {error}")
    try:
        for folder in config.data_dir.glob("pods/*"):
            KubeletLayout(config.kubelet_dir, LinuxMounter()).remove(folder.name)
        report(f"mounts below {config.data_dir}: {unmount(config.data_dir)} removed")
    except VolumeError as error:
        problems.append(f"mounts: {error}")
    try:
        await drbd.remove_all(ThisHost())
    except OSError as error:
        problems.append(f"replicated volumes: {error}")
    csi_drivers.remove_folders(config.kubelet_dir)
    pod_resources.remove_folder(config.kubelet_dir)
    plugins.remove_folder(config.kubelet_dir)
    problems += await _end_servers(config.data_dir)
    if config.network:
        cni = cni_wiring(config)
        network_problems = (await cni.release_orphans() if cni is not None else []) + await clean_up()
        problems += [f"network: {problem}" for problem in network_problems]
        report("links, routes and rules of the pods' network: " + ("some are left" if network_problems else "removed"))
    return problems


async def _end_servers(data_dir: Path) -> list[str]:
    """End the processes that outlive the agent; returns the failures."""
    problems = []
    try:
        await Haproxy(data_dir / FOLDER).stop()
    except RoutingError as error:
        problems.append(f"ingress: {error}")
    try:
        await handover.dismiss(data_dir)
    except OSError as error:
        problems.append(f"the stand-in for cluster DNS: {error}")
    return problems


async def _remove_pods(runtime: Runtime) -> int:
    sandboxes = await runtime.sandboxes()
    limit = asyncio.Semaphore(_MAX_PARALLEL_REMOVALS)

    async def remove(work: Coroutine[Any, Any, None]) -> None:
        async with limit:
            await work

    await asyncio.gather(*(remove(runtime.remove_sandbox(sandbox.id)) for sandbox in sandboxes))
    # Those whose sandbox was lost.
    await asyncio.gather(*(remove(runtime.remove_container(container.id)) for container in await runtime.containers()))
    return len(sandboxes)


def _remove_log_links(directory: Path) -> None:
    log_links.apply({}, directory)
    for folder in (directory, directory.parent / "containers"):
        # Whatever is still in it belongs to somebody else.
        with suppress(OSError):
            folder.rmdir()


async def _cri_settings(endpoint: str) -> setup.CriSettings:
    client = CriClient(endpoint)
    try:
        response = await client.call(client.runtime.Status, StatusRequest(verbose=True), seconds=30)
    finally:
        await client.close()
    return setup.settings_of(convert.document(response.info, "config"), "")


def _remove_cni_files(settings: setup.CriSettings) -> int:
    """Left behind, our configuration would hide that of the next cluster on this host. Returns the number of files."""
    plugin, loopback = (settings.cni_plugins[0] / name for name in (setup.PLUGIN, "loopback"))
    configurations = [settings.cni_configurations / name for name in (setup.CONFIGURATION, setup.OLD_CONFIGURATION)]
    ours = [path for path in (*configurations, plugin) if path.exists()]
    if plugin.exists() and loopback.exists() and loopback.read_bytes() == plugin.read_bytes():
        ours.insert(0, loopback)
    for path in ours:
        path.unlink()
    return len(ours)


def unmount(folder: Path) -> int:
    """Unmount all below a folder; how much was mounted there.

    Raises:
        VolumeError: when something cannot be unmounted.
    """
    count = len([path for path in mount_points() if folder in path.parents])
    LinuxMounter().unmount_below(folder)
    return count
