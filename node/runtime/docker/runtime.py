"""Pods on a Docker engine (20.10 or newer).

Sandboxes and the creation of containers are here; `containers.py`, `images.py` and `processes.py` do the rest.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

from typing_extensions import override

from kybern.clock import Clock, SystemClock
from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime import cdi, confinement, crun, drop_ins, open_files, pause, pod_cgroups, trial
from node.runtime.docker import calls, convert, timeouts
from node.runtime.docker import config as docker_config
from node.runtime.docker.client import EngineClient, with_reason
from node.runtime.docker.containers import Containers
from node.runtime.docker.errors import EngineError
from node.runtime.docker.images import Images
from node.runtime.docker.processes import Processes
from node.runtime.interface import (
    Container,
    ContainerConfig,
    ContainerResources,
    ContainerRuntimeError,
    ContainerState,
    ContainerUsage,
    ExecResult,
    Image,
    ImageFiles,
    LogOptions,
    PodIdentity,
    ProcessOptions,
    ProcessStream,
    Runtime,
    RuntimeEvent,
    RuntimeVersion,
    Sandbox,
    SandboxConfig,
)
from node.runtime.layers.keeper import LayerKeeper, of_pause
from node.runtime.layers.model import Layer
from node.runtime.logs import reader
from node.runtime.oom import OomKills
from node.runtime.stats import cgroups, containers

log = logging.getLogger(__name__)

# The grace period of the pause process, which exits immediately.
_SANDBOX_GRACE = 2.0


class DockerRuntime(Runtime):
    """`node.runtime.interface.Runtime` on a Docker engine."""

    def __init__(self, config: DockerConfig, *, clock: Clock | None = None) -> None:
        self._clock = clock or SystemClock()
        self._client = EngineClient(config)
        self._containers = Containers(self._client, self._clock)
        self._images = Images(self._client, self._containers, self._clock)
        self._processes = Processes(self._client, self._containers)
        self._preparing = asyncio.Lock()
        self._oom_score_detected = False
        self._lowest_oom_score = -1000
        self._oom_kills = OomKills()
        self._pod_groups = pod_cgroups.PodGroups()
        self._crun = crun.CrunChoice(self._offers_crun, self._try_crun, self._clock)

    @override
    async def version(self) -> RuntimeVersion:
        return await self._client.version()

    @override
    async def prepare(self) -> None:
        """Also starts one sandbox for trial, to learn whether scores below zero are allowed."""
        async with self._preparing:
            await self._client.version()
            await self._images.restore_links()
            if await self._client.call(calls.inspect_image, pause.PAUSE_IMAGE) is None:
                await self._client.call(calls.import_pause)
            if (image := await self.image(pause.PAUSE_IMAGE)) is not None:
                await LayerKeeper(self).settle(image.id, of_pause)
            if not self._oom_score_detected:
                await self._detect_min_oom_score()
                self._oom_score_detected = True

    @override
    async def sandboxes(self, uid: str = "") -> Sequence[Sandbox]:
        converted = (
            convert.sandbox(item) for item in await self._containers.inspect_all(docker_config.KIND_SANDBOX, uid)
        )
        return [sandbox for sandbox in converted if sandbox is not None]

    @override
    async def containers(self, uid: str = "") -> Sequence[Container]:
        converted = (
            convert.container(item) for item in await self._containers.inspect_all(docker_config.KIND_CONTAINER, uid)
        )
        listed = (self._oom_kills.with_reason(c) for c in converted if c is not None)
        return [await self._with_true_end(container) for container in listed]

    async def _with_true_end(self, listed: Container) -> Container:
        """Correct what the engine says of a container whose end it has not seen."""
        if listed.id in self._containers.interrupted:
            listed = convert.after_lost_start(listed)
        if listed.state is ContainerState.EXITED and listed.started_at is None:
            await self._containers.end_failed_start(listed.id)
        if convert.may_have_lost_power(listed) and listed.sandbox_id:
            sandbox = await self._containers.sandbox_if_exists(listed.sandbox_id)
            return listed if sandbox is None else convert.after_power_cut(listed, sandbox)
        return listed

    @override
    def events(self) -> AsyncIterator[RuntimeEvent]:
        """Nothing is missed that happened since this call, however late the first one is read."""
        return self._containers.events(f"{self._clock.now().timestamp():.9f}")

    @override
    async def run_sandbox(self, config: SandboxConfig) -> Sandbox:
        # The engine's cgroup driver decides the parent's name.
        await self._client.api_version()
        if (handler := config.runtime_handler) not in ("", "docker"):
            runtimes = (await self._client.call(calls.info)).get("Runtimes") or {}
            if handler not in runtimes:
                text = f'no runtime for "{handler}" is configured: the Docker engine has {", ".join(sorted(runtimes))}'
                raise ContainerRuntimeError(text, reason="CreatePodSandboxError")
        if config.first_host_id:
            text = "Docker has no per-pod user namespaces (hostUsers: false); use a node with containerd 2 or CRI-O"
            raise ContainerRuntimeError(text, reason="CreatePodSandboxError")
        async with self._crun.starting(config) as chosen:
            return await self._start_sandbox(chosen)

    async def _start_sandbox(self, config: SandboxConfig) -> Sandbox:
        group = self._cgroup_of(config.pod, docker_config.shares(config))
        body = docker_config.sandbox_body(
            config, group, self._lowest_oom_score, annotations=self._client.has_annotations
        )
        name = docker_config.sandbox_name(config)
        with with_reason("CreatePodSandboxError"):
            try:
                container_id = await self._client.call(calls.create_and_start, body, name, seconds=timeouts.START)
            except EngineError as error:
                if error.status != 404:
                    raise
                # The pause image was pruned.
                await self.prepare()
                container_id = await self._client.call(calls.create_and_start, body, name, seconds=timeouts.START)
            inspected = await self._containers.inspect(container_id)
        sandbox = convert.sandbox(inspected)
        if sandbox is None or not sandbox.ready:
            raise ContainerRuntimeError(
                f"the sandbox of {config.pod.name} ended at once", reason="CreatePodSandboxError"
            )
        self._containers.remember(docker_config.KIND_SANDBOX, inspected)
        return sandbox

    @override
    async def is_sandbox_unfit(self, sandbox_id: str) -> bool:
        shared = convert.shares_of(convert.labels_of(await self._containers.sandbox(sandbox_id)))
        return await self._crun.has_rejected(docker_config.shared_value(shared, docker_config.HANDLER))

    @override
    async def stop_sandbox(self, sandbox_id: str) -> None:
        await self._containers.stop(sandbox_id, _SANDBOX_GRACE)

    @override
    async def remove_sandbox(self, sandbox_id: str) -> None:
        filters = docker_config.label_filter(docker_config.KIND_CONTAINER, sandbox=sandbox_id)
        inside = await self._containers.find(filters)
        await asyncio.gather(*(self.remove_container(item["Id"]) for item in inside))
        labels = convert.labels_of(await self._containers.sandbox_if_exists(sandbox_id) or {})
        await self._containers.remove(sandbox_id)
        pod, shared = convert.pod_of(labels), convert.shares_of(labels)
        if pod is not None and docker_config.POD_CGROUP in shared and not await self.sandboxes(pod.uid):
            await asyncio.to_thread(pod_cgroups.remove, self._cgroup_of(pod, shared))

    @override
    async def create_container(self, sandbox: Sandbox, config: ContainerConfig) -> str:
        with with_reason("CreateContainerError"):
            inspected = await self._containers.sandbox(sandbox.id)
            shared = convert.shares_of(convert.labels_of(inspected))
            config = open_files.with_usable_limit(config, convert.pid_of(inspected))
            if config.limits.oom_score_adj < 0 and not self._oom_score_detected:
                await self.prepare()
            group = self._cgroup_of(sandbox.pod, shared)
            if docker_config.POD_CGROUP in shared and config.pod_limits is not None:
                await asyncio.to_thread(self._pod_groups.limit, group, config.pod_limits)
            if cdi.requested(config) and not (await self._client.call(calls.info)).get("CDISpecDirs"):
                config = await asyncio.to_thread(cdi.inject, config)
            config = await self._images.with_groups(config)
            engine = docker_config.Engine(
                group, self._lowest_oom_score, self._client.recursive_read_only, confinement.masked_paths()
            )
            seccomp = await asyncio.to_thread(_seccomp, config.security.seccomp)
            body = docker_config.container_body(sandbox, shared, config, engine, seccomp)
            name = docker_config.container_name(sandbox, config)
            container_id = await self._client.call(calls.create, body, name, seconds=timeouts.START)
        if group.endswith(".slice") and not config.security.privileged:
            await asyncio.to_thread(drop_ins.set_oom_policy, f"docker-{container_id}.scope")
        if docker_config.POD_CGROUP in shared:
            self._pod_groups.created(container_id, group, config)
        return container_id

    @override
    async def start_container(self, container_id: str) -> None:
        await self._containers.start(container_id)
        await self._adjust_cgroups(container_id)

    async def _adjust_cgroups(self, container_id: str) -> None:
        if self._client.cgroup_version == 2 and (inspected := await self._containers.inspect_if_exists(container_id)):
            cgroups.set_oom_group(convert.pid_of(inspected), container_id)
            await self._pod_groups.started(container_id, convert.pid_of(inspected))

    @override
    async def stop_container(self, container_id: str, grace_seconds: float) -> None:
        await self._containers.stop(container_id, grace_seconds)

    @override
    async def remove_container(self, container_id: str) -> None:
        await self._containers.remove(container_id)
        self._pod_groups.removed(container_id)

    @override
    async def update_container(self, container_id: str, limits: ContainerResources) -> None:
        with with_reason("ResizeContainerError"):
            await self._client.call(calls.update, container_id, docker_config.update_arguments(limits))
        # systemd resets it whenever it writes a group's limits.
        await self._adjust_cgroups(container_id)

    @override
    async def image(self, reference: str) -> Image | None:
        return await self._images.get(reference)

    @override
    async def images(self) -> Sequence[Image]:
        return await self._images.all()

    @override
    async def image_directory(self) -> Path:
        return await self._images.directory()

    @override
    async def layer_bytes(self) -> Mapping[str, int]:
        """The engine walks through the files."""
        filters = docker_config.label_filter(docker_config.KIND_CONTAINER)
        listed = await self._client.call(calls.list_with_sizes, filters, seconds=timeouts.START)
        return {item["Id"]: int(item.get("SizeRw") or 0) for item in listed}

    @override
    async def pull_image(self, reference: str, auth: Mapping[str, str] | None = None) -> Image:
        return await self._images.pull(reference, auth)

    @override
    async def remove_image(self, image_id: str) -> None:
        await self._images.remove(image_id)

    async def receive_image(self, source: str, name: str) -> Image:
        """See `ImageReceiver`."""
        image = await self.pull_image(source)
        await self._images.rename(source, name)
        return image

    async def image_layers(self, image_id: str) -> Sequence[Layer]:
        """See `LayerStore`."""
        return await self._images.layers(image_id)

    async def image_config(self, image_id: str) -> bytes:
        """See `ImageReader`."""
        return await self._images.config(image_id)

    def image_files(self, image_id: str, scratch: Path) -> AbstractAsyncContextManager[ImageFiles]:
        """See `ImageReader`."""
        return self._images.files(image_id, scratch)

    async def upper_folder(self, container_id: str) -> Path | None:
        """See `DockerLike`."""
        return await self._images.upper_folder(container_id)

    async def exec_as(self, container_id: str, command: Sequence[str], options: ProcessOptions) -> ExecResult:
        """See `DockerLike`."""
        return await self._processes.run(container_id, command, None, options)

    async def export_image(self, reference: str, directory: Path) -> None:
        """See `ImageExporter`."""
        await self._images.export(reference, directory)

    @override
    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout: float, *, is_hook: bool = False
    ) -> ExecResult:
        return await self._processes.run(container_id, command, timeout, is_hook=is_hook)

    @override
    async def exec(self, container_id: str, command: Sequence[str], *, tty: bool, stdin: bool) -> ProcessStream:
        return await self._processes.exec(container_id, command, tty=tty, stdin=stdin)

    @override
    async def attach(self, container_id: str, *, tty: bool, stdin: bool) -> ProcessStream:
        return await self._processes.attach(container_id, tty=tty, stdin=stdin)

    @override
    async def logs(self, container_id: str, options: LogOptions) -> AsyncIterator[bytes]:
        inspected = await self._containers.inspect(container_id)
        path = convert.log_of(inspected)
        if path is None:
            return
        async for chunk in reader.read(path, reader.json_file, options, lambda: self._containers.ended(container_id)):
            yield chunk

    @override
    async def usage(self) -> Sequence[ContainerUsage]:
        running = []
        for inspected in await self._containers.inspect_all(docker_config.KIND_CONTAINER):
            container = convert.container(inspected)
            if container is not None and (pid := convert.pid_of(inspected)):
                running.append((container, pid))
        usages = await asyncio.to_thread(containers.from_kernel, running)
        for container, pid in running:
            if container.id not in usages and (figures := await self._containers.stats(container.id)) is not None:
                usages[container.id] = containers.usage_of(container, pid, *figures)
        return list(usages.values())

    @override
    async def close(self) -> None:
        self._oom_kills.close()
        await self._processes.close()
        await self._images.close()
        await self._client.close()

    async def _detect_min_oom_score(self) -> None:
        """Learn whether the engine may start processes with a score below zero: that takes CAP_SYS_RESOURCE.

        runc says only that its child has gone, so the difference between two trials is what tells.
        """
        for leftover in await self._containers.find(docker_config.label_filter(docker_config.KIND_TRIAL)):
            await self._containers.remove(leftover["Id"])
        parent = self._client.cgroup_parent
        try:
            await self._trial(docker_config.trial_body(parent, -1000))
        except EngineError as refusal:
            try:
                await self._trial(docker_config.trial_body(parent, 0))
            except EngineError as error:
                text = f"the container engine cannot start a sandbox: {error}"
                raise ContainerRuntimeError(text, reason="RuntimeBroken") from error
            self._lowest_oom_score = 0
            log.warning(
                "the engine lacks CAP_SYS_RESOURCE, so an oom_score_adj below zero is taken as zero",
                extra={"data": {"refusal": str(refusal)}},
            )

    async def _offers_crun(self) -> bool:
        return crun.is_offered_by_docker(await self._client.call(calls.info))

    async def _try_crun(self) -> None:
        # The pause image may have been pruned.
        await self.prepare()
        await self._remove_crun_trial()
        try:
            await trial.check_signals(self, await self._start_sandbox(crun.TRIAL), pause.PAUSE_IMAGE)
        finally:
            await self._remove_crun_trial()

    async def _remove_crun_trial(self) -> None:
        filters = docker_config.label_filter(docker_config.KIND_TRIAL, **{"pod-uid": trial.POD.uid})
        for listed in await self._containers.find(filters):
            await self._containers.remove(listed["Id"])

    async def _trial(self, body: dict[str, Any]) -> None:
        container_id = await self._client.call(calls.create, body, None, seconds=timeouts.START)
        try:
            await self._client.call(calls.start, container_id, seconds=timeouts.START)
        finally:
            await self._containers.remove(container_id)

    def _cgroup_of(self, pod: PodIdentity, shared: frozenset[str]) -> str:
        """The parent of the control groups of a pod's containers."""
        parent = self._client.cgroup_parent
        return pod_cgroups.name_of(parent, pod.uid) if docker_config.POD_CGROUP in shared else parent


def _seccomp(profile: str) -> str:
    """The profile in a file, in one line; the engine takes no path.

    Raises:
        ContainerRuntimeError: when it cannot be read, or is none.
    """
    if profile in ("", docker_config.UNCONFINED):
        return ""
    try:
        return json.dumps(json.loads(Path(profile).read_bytes()), separators=(",", ":"))
    except (OSError, ValueError) as error:
        text = f'cannot load seccomp profile "{profile}": {error}'
        raise ContainerRuntimeError(text, reason="CreateContainerError") from error
