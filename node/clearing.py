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
from node.agent import log_links
from node.network.cleanup import clean_up
from node.network.cni import cni_wiring
from node.network.tools import RoutingError
from node.proxy.ingress.process import FOLDER, Haproxy
from node.runtime import cri_setup, cri_view
from node.runtime.cri_client import CriClient
from node.runtime.interface import Runtime, RuntimeFailure
from node.volumes.interface import VolumeError
from node.volumes.mounts import LinuxMounter, mount_points

# Pods removed concurrently; engines cope badly with more.
_AT_ONCE = 8


async def clear(config: NodeConfig, runtime: Runtime, say: Callable[[str], None]) -> list[str]:
    """Remove it, and say how much there was; returns what could not be removed, and why."""
    problems = []
    try:
        say(f"pods: {await _remove_pods(runtime)} removed")
    except RuntimeFailure as error:
        problems.append(f"pods: {error}")
    try:
        if (logs := getattr(config.runtime, "log_directory", None)) is not None:
            _remove_log_links(logs)
            say(f"links to logs in {logs}: removed")
        if isinstance(config.runtime, CriRuntime):
            say(f"CNI files: {_remove_cni_files(await _cri_settings(config.runtime.endpoint))} removed")
    except (OSError, RuntimeFailure) as error:
        problems.append(f"files: {error}")
    try:
        say(f"mounts below {config.data_dir}: {unmount(config.data_dir)} removed")
    except VolumeError as error:
        problems.append(f"mounts: {error}")
    try:
        await Haproxy(config.data_dir / FOLDER).stop()
    except RoutingError as error:
        problems.append(f"ingress: {error}")
    if config.network:
        cni = cni_wiring(config)
        found = (await cni.release_orphans() if cni is not None else []) + await clean_up()
        problems += [f"network: {problem}" for problem in found]
        say("links, routes and rules of the pods' network: " + ("some are left" if found else "removed"))
    return problems


async def _remove_pods(runtime: Runtime) -> int:
    sandboxes = await runtime.sandboxes()
    turns = asyncio.Semaphore(_AT_ONCE)

    async def remove(work: Coroutine[Any, Any, None]) -> None:
        async with turns:
            await work

    await asyncio.gather(*(remove(runtime.remove_sandbox(sandbox.id)) for sandbox in sandboxes))
    # Those whose sandbox was lost.
    await asyncio.gather(*(remove(runtime.remove_container(one.id)) for one in await runtime.containers()))
    return len(sandboxes)


def _remove_log_links(directory: Path) -> None:
    log_links.apply({}, directory)
    for folder in (directory, directory.parent / "containers"):
        # Whatever is still in it belongs to somebody else.
        with suppress(OSError):
            folder.rmdir()


async def _cri_settings(endpoint: str) -> cri_setup.Settings:
    client = CriClient(endpoint)
    try:
        answer = await client.call(client.runtime.Status, StatusRequest(verbose=True), seconds=30)
    finally:
        await client.close()
    return cri_setup.settings_of(cri_view.document(answer.info, "config"), "")


def _remove_cni_files(settings: cri_setup.Settings) -> int:
    """Left behind, our configuration would hide that of the next cluster on this host. Returns the number of files."""
    plugin, loopback = (settings.cni_plugins[0] / name for name in (cri_setup.PLUGIN, "loopback"))
    ours = [path for path in (settings.cni_configurations / cri_setup.CONFIGURATION, plugin) if path.exists()]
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
