"""`kybern-node clear`: takes away all that the agent made on a host, for one that leaves its cluster. Idempotent.

Pods with their containers, mounts of volumes, links, rules and routes. Images stay. The agent must be stopped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from kybern.config.models import NodeConfig
from node.network.cleanup import clean_up
from node.network.tools import RoutingError
from node.proxy.ingress.process import FOLDER, Haproxy
from node.runtime.interface import Runtime, RuntimeFailure
from node.volumes.interface import VolumeError
from node.volumes.mounts import LinuxMounter, mount_points

# Pods that are removed at once: an engine that has many takes no more than a few well.
_AT_ONCE = 8


async def clear(config: NodeConfig, runtime: Runtime, say: Callable[[str], None]) -> list[str]:
    """Remove it, and say how much there was; returns what could not be removed, and why."""
    problems = []
    try:
        say(f"pods: {await _remove_pods(runtime)} removed")
    except RuntimeFailure as error:
        problems.append(f"pods: {error}")
    try:
        say(f"mounts below {config.data_dir}: {unmount(config.data_dir)} removed")
    except VolumeError as error:
        problems.append(f"mounts: {error}")
    try:
        await Haproxy(config.data_dir / FOLDER).stop()
    except RoutingError as error:
        problems.append(f"ingress: {error}")
    if config.network:
        found = await clean_up()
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


def unmount(folder: Path) -> int:
    """Unmount all below a folder; how much was mounted there.

    Raises:
        VolumeError: when something cannot be unmounted.
    """
    count = len([path for path in mount_points() if folder in path.parents])
    LinuxMounter().unmount_below(folder)
    return count
