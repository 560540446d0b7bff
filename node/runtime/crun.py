"""Decides whether a new sandbox gets crun, which starts containers and health checks with less CPU time than runc.

A sandbox records its runtime, and its containers follow that: neither program can stop what the other has started.
With systemd's cgroup driver, crun puts the processes in a group below the container's, where the agent does not look
for them. So such an engine stays with runc.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

from kybern.clock import Clock
from kybern.host.crun import HANDLER
from node.runtime import trial
from node.runtime.interface import ContainerRuntimeError, SandboxConfig

log = logging.getLogger(__name__)

TRIAL = trial.sandbox_config(HANDLER)
# The sandboxes of a burst share one look at the engine's settings.
_SETTINGS_INTERVAL = 2.0


def is_offered_by_docker(info: Mapping[str, Any]) -> bool:
    """Whether crun may stand in for the default runtime of an engine with this answer to `/info`. Pure."""
    runtimes = info.get("Runtimes") or {}
    if info.get("DefaultRuntime") != "runc" or info.get("CgroupDriver") == "systemd" or HANDLER not in runtimes:
        return False
    # The node promises recursive read-only mounts, which the engine refuses unless the runtime lists them.
    runc_has, crun_has = ('"rro"' in str(runtimes.get(name, {}).get("status")) for name in ("runc", HANDLER))
    return crun_has or not runc_has


def is_offered_by_containerd(default: Mapping[str, Any], runtimes: Mapping[str, Any]) -> bool:
    """Whether the default runtime is runc, and has no setting that pods would lose with crun. Pure."""
    options = default.get("options") or {}
    if HANDLER not in runtimes or options.get("BinaryName") or options.get("SystemdCgroup"):
        return False
    return _chosen_settings(default) == _chosen_settings(runtimes[HANDLER])


def _chosen_settings(runtime: Mapping[str, Any]) -> dict[str, Any]:
    settings = {**runtime, **(runtime.get("options") or {})}
    return {name: value for name, value in settings.items() if value and name not in ("options", "BinaryName")}


class CrunChoice:
    """Once it has decided against crun, that holds until the agent restarts.

    `run_trial` starts the sandbox TRIAL, checks it as `node.runtime.trial` says, and removes it.
    """

    def __init__(
        self, is_offered: Callable[[], Awaitable[bool]], run_trial: Callable[[], Awaitable[None]], clock: Clock
    ) -> None:
        self._is_offered = is_offered
        self._run_trial = run_trial
        self._clock = clock
        self._deciding = asyncio.Lock()
        self._is_possible = True
        self._has_passed = False
        self._has_failed = False
        self._asked_at = -math.inf

    @contextlib.asynccontextmanager
    async def starting(self, config: SandboxConfig) -> AsyncIterator[SandboxConfig]:
        """The sandbox to start in this block. A failure there calls for another trial: crun may have been removed."""
        if config.runtime_handler or not await self._decide():
            yield config
            return
        try:
            yield replace(config, runtime_handler=HANDLER)
        except ContainerRuntimeError:
            self._has_passed = False
            raise

    async def has_rejected(self, handler: str) -> bool:
        """Whether a sandbox's handler is crun, and crun fails its trial. An earlier agent may have chosen it."""
        return handler == HANDLER and not await self._decide() and self._has_failed

    async def _decide(self) -> bool:
        async with self._deciding:
            # The owner may choose another default at any time, such as NVIDIA's.
            if self._is_possible and self._clock.monotonic() - self._asked_at >= _SETTINGS_INTERVAL:
                self._is_possible = await self._is_offered()
                self._asked_at = self._clock.monotonic()
            if self._is_possible and not self._has_passed:
                self._is_possible = self._has_passed = await self._passes_trial()
            return self._is_possible

    async def _passes_trial(self) -> bool:
        try:
            await self._run_trial()
        except ContainerRuntimeError as failure:
            if failure.unavailable:
                raise
            log.warning("new pods run with runc, because a trial with crun has failed: %s", failure)
            self._has_failed = True
            return False
        log.info("new pods run with crun")
        return True
