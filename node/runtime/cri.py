"""Containers run by any runtime that speaks version 1 of the CRI on a Unix socket: containerd from 1.6 on, CRI-O.

The runtime's labels and metadata are the only memory; the cache here holds what cannot change any more and is rebuilt
after a restart. Logs are files that the runtime writes and this module rotates.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path

from typing_extensions import override

from kybern.clock import Clock, SystemClock
from kybern.config.models import CriRuntime as CriConfig
from kybern.pb.cri import runtime_pb2 as pb
from kybern.pb.cri.containerd_events_pb2 import SubscribeRequest
from node.runtime import cri_config as words
from node.runtime import cri_logs, cri_setup, cri_streams, cri_view, ctr, log_files, pod_cgroups, traffic, usage
from node.runtime.cri_client import QUICK, CannotError, CriClient
from node.runtime.docker_config import HOST_NETWORK, KIND_CONTAINER, KIND_SANDBOX, POD_CGROUP, shares
from node.runtime.interface import (
    Container,
    ContainerConfig,
    ContainerState,
    ContainerUsage,
    ExecResult,
    Image,
    ImageFiles,
    Limits,
    LogOptions,
    PodIdentity,
    ProcessStream,
    Runtime,
    RuntimeEvent,
    RuntimeFailure,
    RuntimeVersion,
    Sandbox,
    SandboxConfig,
)
from node.runtime.log_paths import pod_logs
from node.runtime.processes import kill_member, signal_of
from node.runtime.references import normalise

log = logging.getLogger(__name__)

# Seconds.
_HEALTH = 5.0
_START = 60.0
# A runtime whose network plugin has just been written looks at the folder within moments.
_NETWORK = 20.0
# Between two lists: where the runtime sends no events, where it does, and right after one.
_POLL, _RELIST, _SOON = 1.0, 10.0, 0.05
# Between two looks at the sizes of logs.
_ROTATE = 30.0
# The kernel's report that memory ran out may come after the exit that it caused.
_SETTLED = timedelta(seconds=5)
_KILLED = 137
# A command's output that is kept (probes show a line of it).
_EXEC_OUTPUT_BYTES = 1024 * 1024
_CANNOT_RUN, _NOT_FOUND = 126, 127
# Not /tasks/exit, which also follows every command of a probe.
_ENDS = SubscribeRequest(filters=['namespace==k8s.io,topic=="/tasks/delete"'])


class CriRuntime(Runtime, ImageFiles):
    """`node.runtime.interface.Runtime` on a CRI socket."""

    def __init__(self, config: CriConfig, *, clock: Clock | None = None) -> None:
        self._config = config
        self._clock = clock or SystemClock()
        self._client = CriClient(config.endpoint)
        self._socket = Path(config.endpoint.removeprefix("unix://"))
        self._settings: cri_setup.Settings | None = None
        self._name = ""
        self._preparing = asyncio.Lock()
        # Network namespace and address of sandboxes that are ready; None for the host's network.
        self._networks: dict[str, tuple[Path, str] | None] = {}
        self._shares: dict[str, frozenset[str]] = {}
        self._seen: dict[str, pb.ContainerStatus] = {}
        self._image_ids: dict[str, str] = {}
        # The main process of containers that run.
        self._pids: dict[str, int] = {}
        # Whether the runtime sends events at present.
        self._hears = False
        self._rotating: asyncio.Task[None] | None = None

    @override
    async def version(self) -> RuntimeVersion:
        answer = await self._client.call(self._client.runtime.Version, pb.VersionRequest(version="v1"), seconds=_HEALTH)
        self._name = answer.runtime_name
        # Learned by `prepare`, which follows the first answer.
        recursive = self._settings is not None and self._settings.recursive_read_only
        name, version = answer.runtime_name, answer.runtime_version
        return RuntimeVersion(name, version, cri_setup.cgroup_version(), recursive_read_only=recursive)

    @override
    async def prepare(self) -> None:
        """Writes a CNI configuration where the host has none."""
        async with self._preparing:
            await self.version()
            self._settings = await self._read_settings()
            if theirs := await asyncio.to_thread(cri_setup.prepare_network, self._settings):
                log.info("pods get their network by %s", theirs)
            await self._wait_for_network()
            await self._ensure_pause()
            if self._rotating is None:
                self._rotating = asyncio.create_task(self._rotate(), name="log-rotation")

    @override
    async def sandboxes(self, uid: str = "") -> Sequence[Sandbox]:
        listed = await self._list_sandboxes(uid)
        if not uid:
            for gone in (self._networks.keys() | self._shares.keys()) - {each.id for each in listed}:
                self._networks.pop(gone, None)
                self._shares.pop(gone, None)
        return [sandbox for each in listed if (sandbox := await self._sandbox(each))]

    @override
    async def containers(self, uid: str = "") -> Sequence[Container]:
        listed = await self._list_containers(uid)
        if not uid:
            for gone in self._seen.keys() - {each.id for each in listed}:
                del self._seen[gone]
        return [container for each in listed if (container := await self._container(each))]

    @override
    async def events(self) -> AsyncIterator[RuntimeEvent]:
        """Differences between lists, which are made when the runtime reports anything."""
        woken = asyncio.Event()
        following = asyncio.create_task(self._follow(woken), name="cri-events")
        try:
            before: dict[str, tuple[int, RuntimeEvent]] = {}
            pause = _SOON
            while True:
                # A runtime's lists are a little behind its events: look again soon, then less and less often.
                pause = _SOON if woken.is_set() else min(3 * pause, _RELIST)
                woken.clear()
                now = await self._states()
                changed = [each[1] for key, each in (before | now).items() if before.get(key) != now.get(key)]
                before = now
                for event in changed:
                    yield event
                # Batch exits into one list, the more so the longer the list is.
                await asyncio.sleep(len(now) / 1000)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(pause if self._hears else min(pause, _POLL)):
                        await woken.wait()
        finally:
            following.cancel()
            await asyncio.wait({following})

    @override
    async def run_sandbox(self, config: SandboxConfig) -> Sandbox:
        with _refused("CreatePodSandboxError"):
            # An older runtime would ignore the field and run the pod as the host's users.
            if config.first_host_id and config.runtime_handler not in (await self._known_settings()).user_namespaces:
                text = "this runtime has no per-pod user namespaces (hostUsers: false)"
                raise RuntimeFailure(f"{text}; they need containerd 2 or CRI-O, with runc 1.2 or crun")
            # Without it the runtime would ask a registry.
            await self._ensure_pause()
            logs = self._config.log_directory
            message = words.sandbox_config(config, await self._cgroup_of(config.pod, shares(config)), logs)
            request = pb.RunPodSandboxRequest(config=message, runtime_handler=config.runtime_handler)
            answer = await self._run_sandbox(request)
            self._shares[answer.pod_sandbox_id] = shares(config)
            status = pb.PodSandboxStatusRequest(pod_sandbox_id=answer.pod_sandbox_id, verbose=True)
            shown = await self._client.call(self._client.runtime.PodSandboxStatus, status, seconds=QUICK)
        network = None if config.host_network else cri_view.network(shown)
        self._networks[answer.pod_sandbox_id] = network
        listed = pb.PodSandbox(
            id=shown.status.id,
            metadata=shown.status.metadata,
            state=shown.status.state,
            created_at=shown.status.created_at,
        )
        return cri_view.sandbox(listed, network)

    @override
    async def stop_sandbox(self, sandbox_id: str) -> None:
        request = pb.StopPodSandboxRequest(pod_sandbox_id=sandbox_id)
        with _gone_is_fine():
            await self._client.end(self._client.runtime.StopPodSandbox, request, seconds=_START)

    @override
    async def remove_sandbox(self, sandbox_id: str) -> None:
        with _gone_is_fine():
            asked = pb.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id)
            shown = (await self._client.call(self._client.runtime.PodSandboxStatus, asked, seconds=QUICK)).status
            pod, shared = cri_view.pod_of(shown.metadata), cri_view.shares_of(shown.labels)
            inside = [each.id for each in await self._list_containers(pod.uid) if each.pod_sandbox_id == sandbox_id]
            await asyncio.gather(*(self.remove_container(each) for each in inside))
            await self.stop_sandbox(sandbox_id)
            request = pb.RemovePodSandboxRequest(pod_sandbox_id=sandbox_id)
            await self._client.end(self._client.runtime.RemovePodSandbox, request, seconds=_START)
            if await self._list_sandboxes(pod.uid):
                return
            await asyncio.to_thread(cri_logs.remove_all, pod_logs(self._config.log_directory, pod))
            if POD_CGROUP in shared:
                await asyncio.to_thread(pod_cgroups.remove, await self._cgroup_of(pod, shared))

    @override
    async def create_container(self, sandbox: Sandbox, config: ContainerConfig) -> str:
        with _refused("CreateContainerError"):
            shared = await self._shared(sandbox.id)
            group = await self._cgroup_of(sandbox.pod, shared)
            if POD_CGROUP in shared and config.pod_limits is not None:
                await asyncio.to_thread(pod_cgroups.limit, group, config.pod_limits)
            logs = self._config.log_directory
            request = pb.CreateContainerRequest(
                pod_sandbox_id=sandbox.id,
                config=words.container_config(sandbox, shared, config),
                sandbox_config=words.sandbox_again(sandbox, shared, group, logs),
            )
            # containerd checks this field, not the sandbox's actual configuration.
            request.sandbox_config.linux.security_context.privileged = config.security.privileged
            await asyncio.to_thread(cri_logs.begin, pod_logs(logs, sandbox.pod) / request.config.log_path)
            answer = await self._client.call(self._client.runtime.CreateContainer, request, seconds=_START)
        return answer.container_id

    @override
    async def start_container(self, container_id: str) -> None:
        with _refused("RunContainerError"):
            request = pb.StartContainerRequest(container_id=container_id)
            try:
                await self._client.call(self._client.runtime.StartContainer, request, seconds=_START)
            except RuntimeFailure as failure:
                raise _explained(failure) from failure

    @override
    async def stop_container(self, container_id: str, grace_seconds: float) -> None:
        with _gone_is_fine():
            if grace_seconds > 0 and await self._ended_by_its_signal(container_id, grace_seconds):
                grace_seconds = 0
            seconds = words.whole_seconds(grace_seconds)
            request = pb.StopContainerRequest(container_id=container_id, timeout=seconds)
            await self._client.end(self._client.runtime.StopContainer, request, seconds=seconds + _START)

    async def _ended_by_its_signal(self, container_id: str, grace_seconds: float) -> bool:
        """Send the signal that the pod names, and wait; False when it names none: then the runtime sends its own."""
        request = pb.ContainerStatusRequest(container_id=container_id, verbose=True)
        shown = await self._client.call(self._client.runtime.ContainerStatus, request, seconds=QUICK)
        chosen = signal_of(shown.status.labels.get(words.STOP_SIGNAL, ""))
        pid = int(cri_view.document(shown.info, "info").get("pid") or 0)
        if chosen is None or not pid or not kill_member(pid, container_id, chosen):
            return False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(grace_seconds):
                await self._exit_code(container_id)
        return True

    @override
    async def remove_container(self, container_id: str) -> None:
        with _gone_is_fine():
            path = Path((await self._status(container_id)).log_path)
            request = pb.RemoveContainerRequest(container_id=container_id)
            await self._client.end(self._client.runtime.RemoveContainer, request, seconds=_START)
            # The runtime leaves its log.
            if path.is_absolute():
                await asyncio.to_thread(cri_logs.remove, path)
        self._seen.pop(container_id, None)

    @override
    async def update_container(self, container_id: str, limits: Limits) -> None:
        request = pb.UpdateContainerResourcesRequest(container_id=container_id, linux=words.changed_resources(limits))
        with _refused("ResizeContainerError"):
            await self._client.call(self._client.runtime.UpdateContainerResources, request, seconds=QUICK)

    @override
    async def image(self, reference: str) -> Image | None:
        shown = await self._image(normalise(reference))
        return cri_view.image(shown) if shown is not None else None

    @override
    async def image_directory(self) -> Path:
        answer = await self._client.call(self._client.images.ImageFsInfo, pb.ImageFsInfoRequest(), seconds=QUICK)
        if not answer.image_filesystems:
            raise RuntimeFailure("the runtime does not report where it keeps images")
        return Path(answer.image_filesystems[0].fs_id.mountpoint)

    @override
    async def layer_bytes(self) -> Mapping[str, int]:
        """The runtime counts every few seconds."""
        return {each.attributes.id: each.writable_layer.used_bytes.value for each in await self._stats()}

    @override
    async def images(self) -> Sequence[Image]:
        """All images except the pause image, which must not be garbage collected."""
        answer = await self._client.call(self._client.images.ListImages, pb.ListImagesRequest(), seconds=QUICK)
        settings = await self._known_settings()
        own = normalise(settings.sandbox_image) if settings.sandbox_image else ""
        return [cri_view.image(each) for each in answer.images if not each.pinned and own not in each.repo_tags]

    @override
    async def pull_image(self, reference: str, auth: Mapping[str, str] | None = None) -> Image:
        """The runtime itself gives up on a pull that makes no progress."""
        name = normalise(reference)
        request = pb.PullImageRequest(image=pb.ImageSpec(image=name))
        if auth:
            request.auth.username, request.auth.password = auth.get("username", ""), auth.get("password", "")
            request.auth.identity_token = auth.get("identitytoken", "")
        with _refused("ErrImagePull", gone=False):
            await self._client.call(self._client.images.PullImage, request, seconds=None)
        image = await self.image(name)
        if image is None:
            raise RuntimeFailure(f"{reference} is missing after a successful pull", reason="ErrImagePull")
        return image

    @override
    async def remove_image(self, image_id: str) -> None:
        # The runtime would remove it under a container that runs.
        user = next((c for c in await self.containers() if c.image_id == image_id), None)
        if user is not None:
            text = f"the container {user.name} of {user.pod.namespace}/{user.pod.name} uses {image_id}"
            raise RuntimeFailure(text, reason="ImageInUse")
        request = pb.RemoveImageRequest(image=pb.ImageSpec(image=image_id))
        with _gone_is_fine():
            await self._client.call(self._client.images.RemoveImage, request, seconds=_START)

    @override
    async def export_image(self, reference: str, directory: Path) -> None:
        if self._name != "containerd":
            raise RuntimeFailure(f"image volumes need Docker or containerd; this node runs {self._name}")
        image = await self.image(reference)
        if image is None:
            raise RuntimeFailure(f"the image {reference} is not on this node", reason="ErrImagePull")
        await ctr.export_image(self._socket, image.id, directory)

    @override
    async def exec_sync(self, container_id: str, command: Sequence[str], timeout: float) -> ExecResult:
        """The runtime kills a command that takes too long."""
        seconds = max(1, words.whole_seconds(timeout))
        request = pb.ExecSyncRequest(container_id=container_id, cmd=command, timeout=seconds)
        try:
            answer = await self._client.call(self._client.runtime.ExecSync, request, seconds=seconds + QUICK)
        except RuntimeFailure as failure:
            if "timeout" in str(failure) or "timed out" in str(failure):
                text = f"the command has not ended after {timeout:g} s"
                raise RuntimeFailure(text, reason="Timeout") from failure
            if failure.unavailable or failure.gone:
                raise
            await self._running(container_id)
            if "exec failed" in str(failure):
                missing = "no such file" in str(failure) or "not found" in str(failure)
                return ExecResult(_NOT_FOUND if missing else _CANNOT_RUN, str(failure).encode())
            raise
        return ExecResult(answer.exit_code, (answer.stdout + answer.stderr)[:_EXEC_OUTPUT_BYTES])

    @override
    async def exec(self, container_id: str, command: Sequence[str], *, tty: bool, stdin: bool) -> ProcessStream:
        await self._running(container_id)
        request = pb.ExecRequest(
            container_id=container_id, cmd=command, tty=tty, stdin=stdin, stdout=True, stderr=not tty
        )
        answer = await self._client.call(self._client.runtime.Exec, request, seconds=QUICK)
        return await cri_streams.connect(answer.url, tty=tty, stdin=stdin)

    @override
    async def attach(self, container_id: str, *, tty: bool, stdin: bool) -> ProcessStream:
        shown = await self._running(container_id)
        request = pb.AttachRequest(container_id=container_id, tty=tty, stdin=stdin, stdout=True, stderr=not tty)
        answer = await self._client.call(self._client.runtime.Attach, request, seconds=QUICK)
        return await cri_streams.connect(
            answer.url,
            tty=tty,
            stdin=stdin,
            main_process=lambda: self._exit_code(container_id),
            half_closes=words.STDIN_ONCE in shown.labels and not tty,
        )

    @override
    async def logs(self, container_id: str, options: LogOptions) -> AsyncIterator[bytes]:
        path = Path((await self._status(container_id)).log_path)

        async def ended() -> None:
            with _gone_is_fine():
                await self._exit_code(container_id)

        async for data in log_files.read(path, log_files.cri, options, ended):
            yield data

    @override
    async def usage(self) -> Sequence[ContainerUsage]:
        running = [(c, await self._pid(c.id)) for c in await self.containers() if c.state is ContainerState.RUNNING]
        self._pids = {container.id: pid for container, pid in running}
        found = await asyncio.to_thread(usage.from_kernel, running)
        if len(found) < len(running):
            # Containers in virtual machines, for example: only the runtime knows.
            figures = {each.attributes.id: each for each in await self._stats()}
            moved = await asyncio.to_thread(_moved, await self.sandboxes())
            for container, _ in running:
                if container.id not in found and (used := figures.get(container.id)) is not None:
                    both = used.cpu.usage_core_nano_seconds.value, used.memory.working_set_bytes.value
                    found[container.id] = replace(usage.usage_of(container, 0, *both), traffic=moved.get(container.pod))
        return list(found.values())

    async def _pid(self, container_id: str) -> int:
        """The main process of a running container; 0 when the runtime does not say."""
        if container_id in self._pids:
            return self._pids[container_id]
        request = pb.ContainerStatusRequest(container_id=container_id, verbose=True)
        shown = pb.ContainerStatusResponse()
        with _gone_is_fine():
            shown = await self._client.call(self._client.runtime.ContainerStatus, request, seconds=QUICK)
        return int(cri_view.document(shown.info, "info").get("pid") or 0)

    @override
    async def close(self) -> None:
        if self._rotating is not None:
            self._rotating.cancel()
            await asyncio.wait({self._rotating})
        await self._client.close()

    # What the runtime is like.

    async def _read_settings(self) -> cri_setup.Settings:
        answer = await self._client.call(self._client.runtime.Status, pb.StatusRequest(verbose=True), seconds=QUICK)
        settings = cri_setup.settings_of(cri_view.document(answer.info, "config"), self._name)
        return replace(
            settings,
            recursive_read_only=cri_view.recursive_read_only(answer),
            user_namespaces=cri_view.user_namespaces(answer),
        )

    async def _known_settings(self) -> cri_setup.Settings:
        if self._settings is None:
            self._settings = await self._read_settings()
        return self._settings

    async def _cgroup_of(self, pod: PodIdentity, shared: frozenset[str]) -> str:
        """The parent of the control groups of a pod's containers."""
        systemd = (await self._known_settings()).systemd_cgroups
        parent = self._config.cgroup_parent or pod_cgroups.default_parent(systemd=systemd)
        return pod_cgroups.name_of(parent, pod.uid) if POD_CGROUP in shared else parent

    async def _wait_for_network(self) -> None:
        deadline = self._clock.monotonic() + _NETWORK
        while True:
            answer = await self._client.call(self._client.runtime.Status, pb.StatusRequest(), seconds=QUICK)
            problem = cri_view.unmet(answer)
            if problem is None:
                return
            if self._clock.monotonic() > deadline:
                text = f"the container runtime is not ready: {problem.type}: {problem.message or problem.reason}"
                raise RuntimeFailure(text, reason="RuntimeBroken")
            await asyncio.sleep(0.1)

    async def _ensure_pause(self) -> None:
        name = (await self._known_settings()).sandbox_image
        # CRI-O gets its own; our image cannot be put into its store by a call.
        if name and self._name == "containerd" and await self._image(name) is None:
            await cri_setup.import_pause(self._socket, name)

    # Sandboxes and containers.

    async def _run_sandbox(self, request: pb.RunPodSandboxRequest) -> pb.RunPodSandboxResponse:
        try:
            return await self._client.call(self._client.runtime.RunPodSandbox, request, seconds=_START)
        except RuntimeFailure as failure:
            image = cri_view.missing_sandbox_image(str(failure))
            if not image:
                raise _explained(failure) from failure
        # containerd 2 names its sandbox image only when it cannot pull it.
        self._settings = replace(await self._known_settings(), sandbox_image=image)
        await self._ensure_pause()
        return await self._client.call(self._client.runtime.RunPodSandbox, request, seconds=_START)

    async def _list_sandboxes(self, uid: str = "") -> Sequence[pb.PodSandbox]:
        chosen = pb.PodSandboxFilter(label_selector=words.labels_filter(KIND_SANDBOX, uid))
        request = pb.ListPodSandboxRequest(filter=chosen)
        return (await self._client.call(self._client.runtime.ListPodSandbox, request, seconds=QUICK)).items

    async def _list_containers(self, uid: str = "") -> Sequence[pb.Container]:
        chosen = pb.ContainerFilter(label_selector=words.labels_filter(KIND_CONTAINER, uid))
        request = pb.ListContainersRequest(filter=chosen)
        return (await self._client.call(self._client.runtime.ListContainers, request, seconds=QUICK)).containers

    async def _sandbox(self, listed: pb.PodSandbox) -> Sandbox | None:
        shared = self._shares[listed.id] = cri_view.shares_of(listed.labels)
        if listed.state == pb.SANDBOX_READY and listed.id not in self._networks:
            request = pb.PodSandboxStatusRequest(pod_sandbox_id=listed.id, verbose=True)
            try:
                shown = await self._client.call(self._client.runtime.PodSandboxStatus, request, seconds=QUICK)
            except RuntimeFailure as failure:
                if failure.gone:
                    return None
                raise
            own = HOST_NETWORK not in shared
            self._networks[listed.id] = cri_view.network(shown) if own else None
        return cri_view.sandbox(listed, self._networks.get(listed.id))

    async def _shared(self, sandbox_id: str) -> frozenset[str]:
        if sandbox_id not in self._shares:
            request = pb.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id)
            shown = await self._client.call(self._client.runtime.PodSandboxStatus, request, seconds=QUICK)
            self._shares[sandbox_id] = cri_view.shares_of(shown.status.labels)
        return self._shares[sandbox_id]

    async def _container(self, listed: pb.Container) -> Container | None:
        known = self._seen.get(listed.id)
        if known is None or known.state != listed.state:
            try:
                known = await self._status(listed.id)
            except RuntimeFailure as failure:
                if failure.gone:
                    return None
                raise
            if self._settled(known):
                self._seen[listed.id] = known
        return cri_view.container(known, listed.pod_sandbox_id, await self._image_id(known))

    def _settled(self, status: pb.ContainerStatus) -> bool:
        """Whether nothing changes any more while the container stays in this state."""
        if status.state != pb.CONTAINER_EXITED:
            return status.state == pb.CONTAINER_RUNNING
        finished = cri_view.moment(status.finished_at)
        return status.exit_code != _KILLED or finished is None or self._clock.now() - finished > _SETTLED

    async def _status(self, container_id: str) -> pb.ContainerStatus:
        request = pb.ContainerStatusRequest(container_id=container_id)
        return (await self._client.call(self._client.runtime.ContainerStatus, request, seconds=QUICK)).status

    async def _running(self, container_id: str) -> pb.ContainerStatus:
        """The status of a container that runs."""
        shown = await self._status(container_id)
        if shown.state != pb.CONTAINER_RUNNING:
            raise RuntimeFailure("the container is not running", reason="NotRunning")
        return shown

    async def _exit_code(self, container_id: str) -> int:
        pause = 0.01
        while (status := await self._status(container_id)).state == pb.CONTAINER_RUNNING:
            await asyncio.sleep(pause)
            pause = min(2 * pause, 0.5)
        return status.exit_code

    async def _image(self, reference: str) -> pb.Image | None:
        request = pb.ImageStatusRequest(image=pb.ImageSpec(image=reference))
        try:
            answer = await self._client.call(self._client.images.ImageStatus, request, seconds=QUICK)
        except RuntimeFailure as failure:
            if failure.gone:
                return None
            raise
        return answer.image if answer.HasField("image") else None

    async def _image_id(self, status: pb.ContainerStatus) -> str:
        """The id of what runs; older runtimes name it by digest, which means the same image for ever."""
        reference = status.image_id or status.image_ref
        if reference.startswith("sha256:") or not reference:
            return reference
        if reference not in self._image_ids:
            image = await self._image(reference)
            self._image_ids[reference] = image.id if image is not None else reference
        return self._image_ids[reference]

    async def _stats(self) -> Sequence[pb.ContainerStats]:
        chosen = pb.ContainerStatsFilter(label_selector=words.labels_filter(KIND_CONTAINER))
        request = pb.ListContainerStatsRequest(filter=chosen)
        return (await self._client.call(self._client.runtime.ListContainerStats, request, seconds=QUICK)).stats

    # What happens.

    async def _states(self) -> dict[str, tuple[int, RuntimeEvent]]:
        """State and pod of everything, by id."""
        sandboxes, containers = await asyncio.gather(self._list_sandboxes(), self._list_containers())
        found = {each.id: (each.state + 10, RuntimeEvent(cri_view.pod_of(each.metadata))) for each in sandboxes}
        return found | {each.id: (each.state, RuntimeEvent(cri_view.owner(each.labels))) for each in containers}

    async def _follow(self, woken: asyncio.Event) -> None:
        """Trigger a new list whenever the runtime sends an event."""
        while True:
            self._hears = True
            # If the runtime is gone, the next list says so. CRI-O ends the stream at once unless events are enabled.
            with contextlib.suppress(RuntimeFailure):
                try:
                    async for _ in self._client.follow(self._client.runtime.GetContainerEvents, pb.GetEventsRequest()):
                        woken.set()
                except CannotError:
                    async for _ in self._client.follow(self._client.containerd.Subscribe, _ENDS):
                        woken.set()
            self._hears = False
            woken.set()
            await asyncio.sleep(_RELIST)

    async def _rotate(self) -> None:
        """Rotate the logs; the runtime never does."""
        while True:
            await asyncio.sleep(_ROTATE)
            try:
                for container in await asyncio.to_thread(_rotated, await self.containers(), self._clock.now()):
                    request = pb.ReopenContainerLogRequest(container_id=container.id)
                    await self._client.call(self._client.runtime.ReopenContainerLog, request, seconds=QUICK)
            except (RuntimeFailure, OSError) as error:
                log.info("logs were not looked through: %s", error)


def _rotated(containers: Sequence[Container], now: datetime) -> list[Container]:
    """Rotate the logs that have grown; returns the containers that need a new file, also after a failed attempt."""
    running = (c for c in containers if c.state is ContainerState.RUNNING)
    return [c for c in running if c.log_path and (cri_logs.rotate(c.log_path, now) or not c.log_path.exists())]


def _moved(sandboxes: Sequence[Sandbox]) -> dict[PodIdentity, traffic.Counters]:
    """What went over each pod's interface. A pod may have had a sandbox before, whose network is gone."""
    found = ((each.pod, traffic.inside(each.network_namespace)) for each in sandboxes)
    return {pod: counters for pod, counters in found if counters is not None}


@contextlib.contextmanager
def _refused(reason: str, *, gone: bool | None = None) -> Iterator[None]:
    """Attach the reason for the pod's status to a runtime error."""
    try:
        yield
    except RuntimeFailure as failure:
        if failure.unavailable or failure.reason != "RuntimeError":
            raise
        raise RuntimeFailure(str(failure), reason=reason, gone=failure.gone if gone is None else gone) from failure


@contextlib.contextmanager
def _gone_is_fine() -> Iterator[None]:
    try:
        yield
    except RuntimeFailure as failure:
        if not failure.gone:
            raise


def _explained(failure: RuntimeFailure) -> RuntimeFailure:
    """Runc says only that its child has gone, when it may not set a score below zero."""
    if "final child's PID from pipe" not in str(failure):
        return failure
    text = (
        f"{failure}. The runtime seems to lack CAP_SYS_RESOURCE, without which no oom_score_adj below zero can be set: "
        "give it that, or set restrict_oom_score_adj = true in containerd's configuration of the CRI plugin"
    )
    return RuntimeFailure(text, reason=failure.reason)
