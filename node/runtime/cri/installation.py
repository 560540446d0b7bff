"""Finds out which CRI runtime a node has and how that is set up, and keeps its CNI configuration in place."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import replace

from kybern.clock import Clock, until_tick
from kybern.config.models import CriRuntime as CriConfig
from kybern.pb.cri import runtime_pb2 as pb
from node.kept_files import RESTORE_INTERVAL
from node.runtime import crun, pod_cgroups
from node.runtime.cri import (
    convert,
    crio_store,
    setup,
)
from node.runtime.docker.config import POD_CGROUP
from node.runtime.interface import (
    ContainerRuntimeError,
    PodIdentity,
    RuntimeVersion,
)
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient, UnimplementedError

log = logging.getLogger(__name__)

CRIO = "cri-o"
_HEALTH_TIMEOUT = 5.0
# A runtime whose network plugin has just been written looks at the folder within moments.
_NETWORK_TIMEOUT = 20.0


class Installation:
    """Methods raise ContainerRuntimeError."""

    def __init__(self, config: CriConfig, client: CriClient, clock: Clock) -> None:
        self._config = config
        self._client = client
        self._clock = clock
        self._settings: setup.CriSettings | None = None
        # The runtime's name, once it has answered.
        self.name = ""

    async def version(self) -> RuntimeVersion:
        """See `Runtime`."""
        request = pb.VersionRequest(version="v1")
        try:
            response = await self._client.call(self._client.runtime.Version, request, seconds=_HEALTH_TIMEOUT)
        except UnimplementedError as error:
            raise ContainerRuntimeError(
                f"{self._config.endpoint} does not speak version 1 of the CRI ({error}). containerd does from 1.6 on, "
                'unless its configuration has "cri" among disabled_plugins',
                reason="RuntimeUnsuitable",
            ) from error
        self.name = response.runtime_name
        # Learned by `prepare`, which follows the first answer.
        recursive = self._settings is not None and self._settings.recursive_read_only
        name, version = response.runtime_name, response.runtime_version
        parent = self._cgroup_parent(self._settings) if self._settings is not None else ""
        return RuntimeVersion(
            name, version, setup.cgroup_version(), recursive, parent, reads_images=name == "containerd"
        )

    async def prepare(self) -> None:
        """Read the settings anew, write a CNI configuration where the host has none, and wait until that is in use."""
        await self.version()
        self._settings = await self.read_settings()
        if cni_config := await asyncio.to_thread(setup.prepare_network, self._settings):
            log.info("pods get their network by %s", cni_config)
        await self._wait_for_network()

    async def learn_sandbox_image(self, image: str) -> None:
        """Remember the sandboxes' image, which containerd 2 names only when it cannot pull it."""
        self._settings = replace(await self.settings(), sandbox_image=image)

    async def keep_network(self) -> None:
        """Restore the CNI configuration whenever something else has changed it, until cancelled."""
        while True:
            await asyncio.sleep(until_tick(RESTORE_INTERVAL))
            # If this fails, so do new sandboxes, which is reported.
            with contextlib.suppress(OSError):
                await asyncio.to_thread(setup.restore_network, await self.settings())

    async def is_containerd(self) -> bool:
        """Whether it is containerd."""
        return (self.name or (await self.version()).name) == "containerd"

    async def read_settings(self) -> setup.CriSettings:
        """The settings as the runtime has them now."""
        response = await self._client.call(
            self._client.runtime.Status, pb.StatusRequest(verbose=True), seconds=REQUEST_TIMEOUT
        )
        if self.name == CRIO:
            settings = setup.settings_of_crio(await crio_store.read_config(self._client.socket))
        else:
            settings = setup.settings_of(convert.document(response.info, "config"), self.name)
        return replace(
            settings,
            recursive_read_only=convert.recursive_read_only(response),
            user_namespaces=convert.user_namespaces(response),
            offers_crun=settings.offers_crun and convert.has_default_features(response, crun.TRIAL.runtime_handler),
        )

    async def offers_crun(self) -> bool:
        """Whether a pod may ask for crun."""
        return (await self.read_settings()).offers_crun

    async def settings(self) -> setup.CriSettings:
        """The settings as they were last read."""
        if self._settings is None:
            self._settings = await self.read_settings()
        return self._settings

    async def follow_changed_settings(self) -> None:
        """The runtime may have been restarted with another folder for CNI plugins, or another cgroup driver."""
        with contextlib.suppress(ContainerRuntimeError):
            known, read = await self.settings(), await self.read_settings()
            if (settings := replace(read, sandbox_image=read.sandbox_image or known.sandbox_image)) != known:
                await asyncio.to_thread(setup.prepare_network, settings)
                self._settings = settings

    async def cgroup_of(self, pod: PodIdentity, shared: frozenset[str]) -> str:
        """The parent of the control groups of a pod's containers."""
        parent = self._cgroup_parent(await self.settings())
        return pod_cgroups.name_of(parent, pod.uid) if POD_CGROUP in shared else parent

    def _cgroup_parent(self, settings: setup.CriSettings) -> str:
        return self._config.cgroup_parent or pod_cgroups.default_parent(systemd=settings.systemd_cgroups)

    async def _wait_for_network(self) -> None:
        """Wait until the runtime is ready."""
        deadline = self._clock.monotonic() + _NETWORK_TIMEOUT
        while True:
            response = await self._client.call(self._client.runtime.Status, pb.StatusRequest(), seconds=REQUEST_TIMEOUT)
            problem = convert.unmet_condition(response)
            if problem is None:
                return
            if self._clock.monotonic() > deadline:
                text = f"the container runtime is not ready: {problem.type}: {problem.message or problem.reason}"
                raise ContainerRuntimeError(text, reason="RuntimeBroken")
            await asyncio.sleep(0.1)
