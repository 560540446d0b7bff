"""Containers run by any runtime that speaks version 1 of the CRI on a Unix socket: containerd from 1.6 on, CRI-O.

The runtime's labels and metadata are the only memory; the cache here holds what cannot change any more and is rebuilt
after a restart. Logs are files that the runtime writes and `LogRotator` rotates.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import msgspec
from typing_extensions import override

from kybern.clock import Clock, SystemClock
from kybern.config.models import CriRuntime as CriConfig
from kybern.pb.cri import runtime_pb2 as pb
from kybern.tasks import spawn_supervised, stop
from node.runtime import cdi, confinement, crun, drop_ins, open_files, pod_cgroups, trial
from node.runtime.cri import config as cri_config
from node.runtime.cri import (
    containerd_api,
    convert,
    log_rotation,
    setup,
)
from node.runtime.cri.commands import Commands
from node.runtime.cri.events import EventSource
from node.runtime.cri.images import CriImages
from node.runtime.cri.installation import CRIO, Installation
from node.runtime.cri.log_rotator import LogRotator
from node.runtime.cri.statuses import Statuses
from node.runtime.docker.config import HOST_NETWORK, KIND_CONTAINER, KIND_SANDBOX, KIND_TRIAL, POD_CGROUP, shares
from node.runtime.interface import (
    Container,
    ContainerConfig,
    ContainerResources,
    ContainerRuntimeError,
    ContainerState,
    ContainerUsage,
    ExecResult,
    ImageExporter,
    LogOptions,
    PodIdentity,
    ProcessLimits,
    ProcessOptions,
    ProcessStream,
    Runtime,
    RuntimeEvent,
    RuntimeVersion,
    Sandbox,
    SandboxConfig,
)
from node.runtime.logs import reader
from node.runtime.logs.paths import pod_logs
from node.runtime.oom import OomKills
from node.runtime.pause import PAUSE_IMAGE
from node.runtime.processes import kill_member, signal_of
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient, ignore_not_found, with_reason
from node.runtime.stats import cgroups, containers, network

# As long as the kubelet waits. A start that is cut short is undone, and begins again.
_START_TIMEOUT = 120.0
# The kernel's report that memory ran out may come after the exit that it caused.
_SETTLE_TIME = timedelta(seconds=5)
_KILLED = 137


class CriRuntime(CriImages, Runtime, ImageExporter):
    """`node.runtime.interface.Runtime` on a CRI socket."""

    def __init__(self, config: CriConfig, *, clock: Clock | None = None) -> None:
        self._config = config
        self._clock = clock or SystemClock()
        client = CriClient(config.endpoint)
        super().__init__(client, Installation(config, client, self._clock), self._clock)
        self._preparing = asyncio.Lock()
        # Network namespace and address of sandboxes that are ready; None for the host's network.
        self._networks: dict[str, tuple[Path, str] | None] = {}
        self._shares: dict[str, frozenset[str]] = {}
        self._pod_groups = pod_cgroups.PodGroups()
        self._crun = crun.CrunChoice(self._installation.offers_crun, self._try_crun, self._clock)
        self._statuses = Statuses(self._client)
        self._oom_kills = OomKills()
        self._events = EventSource(self._client, self._states)
        self._commands = Commands(self._client, self._statuses, self._installation.is_containerd)
        self._log_rotator = LogRotator(self._client, self.containers, self._clock)
        self._upkeep: list[asyncio.Task[None]] = []

    @override
    async def version(self) -> RuntimeVersion:
        return await self._installation.version()

    @override
    async def prepare(self) -> None:
        """Writes a CNI configuration where the host has none."""
        async with self._preparing:
            await self._installation.prepare()
            if self._installation.name == "containerd":
                await self._recover_images()
            await self._ensure_pause()
            self._upkeep = self._upkeep or [
                spawn_supervised(self._log_rotator.run, name="log-rotation"),
                spawn_supervised(self._installation.keep_network, name="cni-configuration"),
            ]

    @override
    async def sandboxes(self, uid: str = "") -> Sequence[Sandbox]:
        listed = await self._list_sandboxes(uid)
        if not uid:
            for gone in (self._networks.keys() | self._shares.keys()) - {item.id for item in listed}:
                self._networks.pop(gone, None)
                self._shares.pop(gone, None)
        return [sandbox for item in listed if (sandbox := await self._sandbox(item))]

    @override
    async def containers(self, uid: str = "") -> Sequence[Container]:
        listed = await self._list_containers(uid)
        if not uid:
            for gone in self._statuses.cache.keys() - {item.id for item in listed}:
                del self._statuses.cache[gone]
        return [self._oom_kills.with_reason(one) for item in listed if (one := await self._container(item))]

    @override
    def events(self) -> AsyncIterator[RuntimeEvent]:
        return self._events.follow()

    @override
    async def run_sandbox(self, config: SandboxConfig) -> Sandbox:
        with with_reason("CreatePodSandboxError"):
            # An older runtime would ignore the field and run the pod as the host's users.
            if (
                config.first_host_id
                and config.runtime_handler not in (await self._installation.settings()).user_namespaces
            ):
                text = "this runtime has no per-pod user namespaces (hostUsers: false)"
                raise ContainerRuntimeError(f"{text}; they need containerd 2 or CRI-O, with runc 1.2 or crun")
            # Without it the runtime would ask a registry.
            await self._ensure_pause()
            logs = self._config.log_directory
            message = cri_config.sandbox_config(
                config, await self._installation.cgroup_of(config.pod, shares(config)), logs
            )
            async with self._crun.starting(config) as chosen:
                request = pb.RunPodSandboxRequest(config=message, runtime_handler=chosen.runtime_handler)
                response = await self._run_sandbox(request)
            self._shares[response.pod_sandbox_id] = shares(config)
            status = pb.PodSandboxStatusRequest(pod_sandbox_id=response.pod_sandbox_id, verbose=True)
            inspected = await self._client.call(self._client.runtime.PodSandboxStatus, status, seconds=REQUEST_TIMEOUT)
        network = None if config.host_network else convert.network(inspected)
        self._networks[response.pod_sandbox_id] = network
        listed = pb.PodSandbox(
            id=inspected.status.id,
            metadata=inspected.status.metadata,
            state=inspected.status.state,
            created_at=inspected.status.created_at,
        )
        return convert.sandbox(listed, network)

    @override
    async def is_sandbox_unfit(self, sandbox_id: str) -> bool:
        request = pb.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id)
        inspected = await self._client.call(self._client.runtime.PodSandboxStatus, request, seconds=REQUEST_TIMEOUT)
        return await self._crun.has_rejected(inspected.status.runtime_handler)

    @override
    async def stop_sandbox(self, sandbox_id: str) -> None:
        if self._installation.name == CRIO:
            for container in await self._list_containers():
                if container.pod_sandbox_id == sandbox_id:
                    await self._kill_for_crio(container)
        request = pb.StopPodSandboxRequest(pod_sandbox_id=sandbox_id)
        with self._events.stopping(sandbox_id), ignore_not_found():
            try:
                await self._client.end(self._client.runtime.StopPodSandbox, request, seconds=_START_TIMEOUT)
            except ContainerRuntimeError as failure:
                # Stopping runs the CNI plugins too, and their folder may have moved.
                if not failure.unavailable:
                    await self._installation.follow_changed_settings()
                if not await asyncio.to_thread(setup.remove_emptied_results, sandbox_id):
                    raise
                await self._client.end(self._client.runtime.StopPodSandbox, request, seconds=_START_TIMEOUT)

    @override
    async def remove_sandbox(self, sandbox_id: str) -> None:
        with ignore_not_found():
            status_request = pb.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id)
            inspected = (
                await self._client.call(self._client.runtime.PodSandboxStatus, status_request, seconds=REQUEST_TIMEOUT)
            ).status
            pod, shared = convert.pod_of(inspected.metadata), convert.shares_of(inspected.labels)
            inside = [item.id for item in await self._list_containers(pod.uid) if item.pod_sandbox_id == sandbox_id]
            await asyncio.gather(*(self.remove_container(item) for item in inside))
            await self.stop_sandbox(sandbox_id)
            request = pb.RemovePodSandboxRequest(pod_sandbox_id=sandbox_id)
            await self._client.end(self._client.runtime.RemovePodSandbox, request, seconds=_START_TIMEOUT)
            if await self._list_sandboxes(pod.uid):
                return
            await asyncio.to_thread(log_rotation.remove_all, pod_logs(self._config.log_directory, pod))
            if POD_CGROUP in shared:
                await asyncio.to_thread(pod_cgroups.remove, await self._installation.cgroup_of(pod, shared))

    @override
    async def create_container(self, sandbox: Sandbox, config: ContainerConfig) -> str:
        with with_reason("CreateContainerError"):
            shared = await self._shared(sandbox.id)
            group = await self._installation.cgroup_of(sandbox.pod, shared)
            if POD_CGROUP in shared and config.pod_limits is not None:
                await asyncio.to_thread(self._pod_groups.limit, group, config.pod_limits)
            if cdi.requested(config) and not (await self._installation.read_settings()).cdi:
                config = await asyncio.to_thread(cdi.inject, config)
            if self._installation.name == "containerd":
                config = open_files.with_usable_limit(config, await self._sandbox_pid(sandbox.id))
            logs = self._config.log_directory
            request = pb.CreateContainerRequest(
                pod_sandbox_id=sandbox.id,
                config=cri_config.container_config(sandbox, shared, config, confinement.masked_paths()),
                sandbox_config=cri_config.existing_sandbox_config(sandbox, shared, config, group, logs),
            )
            if setup.has_oom_groups():
                request.config.linux.resources.unified["memory.oom.group"] = "1"
            await asyncio.to_thread(log_rotation.create, pod_logs(logs, sandbox.pod) / request.config.log_path)
            response = await self._client.call(self._client.runtime.CreateContainer, request, seconds=_START_TIMEOUT)
        # CRI-O has made the scope by now.
        if self._installation.name == "containerd" and group.endswith(".slice") and not config.security.privileged:
            await asyncio.to_thread(drop_ins.set_oom_policy, f"cri-containerd-{response.container_id}.scope")
        if POD_CGROUP in shared:
            self._pod_groups.created(response.container_id, group, config)
        return response.container_id

    async def _sandbox_pid(self, sandbox_id: str) -> int:
        request = pb.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id, verbose=True)
        inspected = await self._client.call(self._client.runtime.PodSandboxStatus, request, seconds=REQUEST_TIMEOUT)
        return int(convert.document(inspected.info, "info").get("pid") or 0)

    @override
    async def start_container(self, container_id: str) -> None:
        with with_reason("RunContainerError"):
            # The CRI shows only the labels that the agent has set, and none of the image's.
            if limits := (await self._statuses.read(container_id)).labels.get(cri_config.PROCESS_LIMITS):
                await containerd_api.set_limits(
                    self._client, container_id, msgspec.json.decode(limits, type=ProcessLimits)
                )
            request = pb.StartContainerRequest(container_id=container_id)
            try:
                await self._client.call(self._client.runtime.StartContainer, request, seconds=_START_TIMEOUT)
            except ContainerRuntimeError as failure:
                raise convert.explained(failure) from failure
        self._log_rotator.container_started()
        await self._adjust_cgroups(container_id)

    async def _adjust_cgroups(self, container_id: str) -> None:
        if setup.cgroup_version() == 2:
            pid = await self._statuses.pid(container_id)
            cgroups.set_oom_group(pid, container_id)
            await self._pod_groups.started(container_id, pid)

    @override
    async def stop_container(self, container_id: str, grace_seconds: float) -> None:
        with self._events.stopping(container_id), ignore_not_found():
            if grace_seconds > 0 and await self._stop_with_custom_signal(container_id, grace_seconds):
                grace_seconds = 0
            seconds = cri_config.whole_seconds(grace_seconds)
            request = pb.StopContainerRequest(container_id=container_id, timeout=seconds)
            await self._client.end(self._client.runtime.StopContainer, request, seconds=seconds + _START_TIMEOUT)

    async def _stop_with_custom_signal(self, container_id: str, grace_seconds: float) -> bool:
        """Send the signal that the pod names, and wait; False when it names none: then the runtime sends its own."""
        stop_signal = signal_of((await self._statuses.last(container_id)).labels.get(cri_config.STOP_SIGNAL, ""))
        if stop_signal is None:
            return False
        pid = await self._statuses.pid(container_id)
        if not pid or not kill_member(pid, container_id, stop_signal):
            return False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(grace_seconds):
                await self._statuses.exit_code(container_id)
        return True

    @override
    async def remove_container(self, container_id: str) -> None:
        with ignore_not_found():
            status = await self._statuses.last(container_id)
            await self._kill_for_crio(status)
            path = Path(status.log_path)
            request = pb.RemoveContainerRequest(container_id=container_id)
            try:
                await self._client.end(self._client.runtime.RemoveContainer, request, seconds=_START_TIMEOUT)
            except ContainerRuntimeError as failure:
                if not failure.gone:
                    raise
                # After `ctr containers rm`, containerd 1.6 lists a container that it cannot find for its removal.
                await self._statuses.read(container_id)
                text = f"the runtime lists a container that it cannot remove; restart the runtime: {failure}"
                raise ContainerRuntimeError(text) from failure
            # The runtime leaves its log.
            if path.is_absolute():
                await asyncio.to_thread(log_rotation.remove, path)
        self._statuses.cache.pop(container_id, None)
        self._pod_groups.removed(container_id)

    async def _kill_for_crio(self, container: pb.Container | pb.ContainerStatus) -> None:
        """Where the CRI asks for a kill, CRI-O takes the call's whole deadline as a grace period."""
        if self._installation.name == CRIO and container.state != pb.CONTAINER_EXITED:
            await self.stop_container(container.id, 0)

    @override
    async def update_container(self, container_id: str, limits: ContainerResources) -> None:
        request = pb.UpdateContainerResourcesRequest(
            container_id=container_id, linux=cri_config.update_resources(limits)
        )
        with with_reason("ResizeContainerError"):
            await self._client.call(self._client.runtime.UpdateContainerResources, request, seconds=REQUEST_TIMEOUT)
        # systemd resets it whenever it writes a group's limits.
        await self._adjust_cgroups(container_id)

    @override
    async def layer_bytes(self) -> Mapping[str, int]:
        """The runtime counts every few seconds."""
        return {item.attributes.id: item.writable_layer.used_bytes.value for item in await self._stats()}

    @override
    async def remove_image(self, image_id: str) -> None:
        # The runtime would remove it under a container that runs.
        user = next((c for c in await self.containers() if c.image_id == image_id), None)
        if user is not None:
            text = f"the container {user.name} of {user.pod.namespace}/{user.pod.name} uses {image_id}"
            raise ContainerRuntimeError(text, reason="ImageInUse")
        request = pb.RemoveImageRequest(image=pb.ImageSpec(image=image_id))
        with ignore_not_found():
            await self._client.call(self._client.images.RemoveImage, request, seconds=_START_TIMEOUT)

    async def upper_folder(self, container_id: str) -> Path | None:
        """See `DockerLike`."""
        return await self._store.upper_folder(container_id)

    async def exec_as(self, container_id: str, command: Sequence[str], options: ProcessOptions) -> ExecResult:
        """See `DockerLike`."""
        return await self._commands.exec_as(container_id, command, options)

    @override
    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout: float, *, is_hook: bool = False
    ) -> ExecResult:
        return await self._commands.exec_sync(container_id, command, timeout, is_hook=is_hook)

    @override
    async def exec(self, container_id: str, command: Sequence[str], *, tty: bool, stdin: bool) -> ProcessStream:
        return await self._commands.exec(container_id, command, tty=tty, stdin=stdin)

    @override
    async def attach(self, container_id: str, *, tty: bool, stdin: bool) -> ProcessStream:
        return await self._commands.attach(container_id, tty=tty, stdin=stdin)

    @override
    async def logs(self, container_id: str, options: LogOptions) -> AsyncIterator[bytes]:
        path = Path((await self._statuses.read(container_id)).log_path)

        async def ended() -> None:
            with ignore_not_found():
                await self._statuses.exit_code(container_id)

        async for data in reader.read(path, reader.cri, options, ended):
            yield data

    @override
    async def usage(self) -> Sequence[ContainerUsage]:
        running = [
            (c, await self._statuses.pid(c.id)) for c in await self.containers() if c.state is ContainerState.RUNNING
        ]
        self._statuses.pids = {container.id: pid for container, pid in running}
        usages = await asyncio.to_thread(containers.from_kernel, running)
        if len(usages) < len(running):
            # Containers in virtual machines, for example: only the runtime knows.
            stats_by_id = {item.attributes.id: item for item in await self._stats()}
            traffic = await asyncio.to_thread(_pod_traffic, await self.sandboxes())
            for container, _ in running:
                if container.id not in usages and (used := stats_by_id.get(container.id)) is not None:
                    both = used.cpu.usage_core_nano_seconds.value, used.memory.working_set_bytes.value
                    usages[container.id] = replace(
                        containers.usage_of(container, 0, *both), traffic=traffic.get(container.pod)
                    )
        return list(usages.values())

    @override
    async def close(self) -> None:
        self._oom_kills.close()
        await stop(*self._upkeep)
        await self._commands.close()
        await self._client.close()

    # The trial of crun.

    async def _try_crun(self) -> None:
        await self._remove_trials()
        try:
            sandbox = await self.run_sandbox(crun.TRIAL)
            # containerd 2 does not tell the name of a sandbox image that it has.
            image = (await self._installation.settings()).sandbox_image or PAUSE_IMAGE
            await self._ensure_pause(image)
            await trial.check_signals(self, sandbox, image)
        finally:
            await self._remove_trials()

    async def _remove_trials(self) -> None:
        for sandbox in await self._list_sandboxes(kind=KIND_TRIAL):
            await self.remove_sandbox(sandbox.id)

    # Sandboxes and containers.

    async def _run_sandbox(self, request: pb.RunPodSandboxRequest) -> pb.RunPodSandboxResponse:
        try:
            return await self._client.call(self._client.runtime.RunPodSandbox, request, seconds=_START_TIMEOUT)
        except ContainerRuntimeError as failure:
            image = convert.missing_sandbox_image(str(failure))
            if not image:
                if not failure.unavailable:
                    await self._installation.follow_changed_settings()
                raise convert.explained(failure) from failure
        await self._installation.learn_sandbox_image(image)
        await self._ensure_pause()
        return await self._client.call(self._client.runtime.RunPodSandbox, request, seconds=_START_TIMEOUT)

    async def _list_sandboxes(self, uid: str = "", kind: str = KIND_SANDBOX) -> Sequence[pb.PodSandbox]:
        list_filter = pb.PodSandboxFilter(label_selector=cri_config.labels_filter(kind, uid))
        request = pb.ListPodSandboxRequest(filter=list_filter)
        return (await self._client.call(self._client.runtime.ListPodSandbox, request, seconds=REQUEST_TIMEOUT)).items

    async def _list_containers(self, uid: str = "") -> Sequence[pb.Container]:
        list_filter = pb.ContainerFilter(label_selector=cri_config.labels_filter(KIND_CONTAINER, uid))
        request = pb.ListContainersRequest(filter=list_filter)
        return (
            await self._client.call(self._client.runtime.ListContainers, request, seconds=REQUEST_TIMEOUT)
        ).containers

    async def _sandbox(self, listed: pb.PodSandbox) -> Sandbox | None:
        shared = self._shares[listed.id] = convert.shares_of(listed.labels)
        if listed.state == pb.SANDBOX_READY and listed.id not in self._networks:
            request = pb.PodSandboxStatusRequest(pod_sandbox_id=listed.id, verbose=True)
            try:
                inspected = await self._client.call(
                    self._client.runtime.PodSandboxStatus, request, seconds=REQUEST_TIMEOUT
                )
            except ContainerRuntimeError as failure:
                if failure.gone:
                    return None
                raise
            own = HOST_NETWORK not in shared
            self._networks[listed.id] = convert.network(inspected) if own else None
        return convert.sandbox(listed, self._networks.get(listed.id))

    async def _shared(self, sandbox_id: str) -> frozenset[str]:
        if sandbox_id not in self._shares:
            request = pb.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id)
            inspected = await self._client.call(self._client.runtime.PodSandboxStatus, request, seconds=REQUEST_TIMEOUT)
            self._shares[sandbox_id] = convert.shares_of(inspected.status.labels)
        return self._shares[sandbox_id]

    async def _container(self, listed: pb.Container) -> Container | None:
        status = self._statuses.cache.get(listed.id)
        if status is None or status.state != listed.state:
            try:
                status = await self._statuses.read(listed.id)
            except ContainerRuntimeError as failure:
                if failure.gone:
                    return None
                raise
            if self._settled(status):
                self._statuses.cache[listed.id] = status
        return convert.container(status, listed.pod_sandbox_id, await self._image_id(status))

    def _settled(self, status: pb.ContainerStatus) -> bool:
        """Whether nothing changes any more while the container stays in this state."""
        if status.state != pb.CONTAINER_EXITED:
            return status.state == pb.CONTAINER_RUNNING
        finished = convert.timestamp(status.finished_at)
        return status.exit_code != _KILLED or finished is None or self._clock.now() - finished > _SETTLE_TIME

    async def _stats(self) -> Sequence[pb.ContainerStats]:
        list_filter = pb.ContainerStatsFilter(label_selector=cri_config.labels_filter(KIND_CONTAINER))
        request = pb.ListContainerStatsRequest(filter=list_filter)
        return (
            await self._client.call(self._client.runtime.ListContainerStats, request, seconds=REQUEST_TIMEOUT)
        ).stats

    # What happens.

    async def _states(self) -> dict[str, RuntimeEvent]:
        """State and pod of everything, by id."""
        sandboxes, containers = await asyncio.gather(self._list_sandboxes(), self._list_containers())
        events = (*map(convert.sandbox_event, sandboxes), *map(convert.container_event, containers))
        return {event.id: event for event in events}


def _pod_traffic(sandboxes: Sequence[Sandbox]) -> dict[PodIdentity, network.Counters]:
    """What went over each pod's interface. A pod may have had a sandbox before, whose network is gone."""
    traffic = ((item.pod, network.inside(item.network_namespace)) for item in sandboxes)
    return {pod: counters for pod, counters in traffic if counters is not None}
