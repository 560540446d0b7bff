"""Does what the pod machine asks for, one action at a time; knows nothing of why.

Any step may raise an exception that `node.agent.state.failures` knows; the caller retries later.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

from kybern.api.pod_resources import NO_RESOURCE_CLAIMS
from kybern.api.records.compose import like_docker
from kybern.api.records.nodes import pull_faults, volume_faults
from kybern.api.records.nodes.pull_faults import PullFault
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import EphemeralContainer, LifecycleHandler
from kybern.client.events import NORMAL, WARNING
from kybern.reasons import UNLIKE_DOCKER
from node.agent.containers import dns, docker_defaults, files, omissions, user_namespaces
from node.agent.containers.config import RunContainerOptions, container_config, sandbox_config
from node.agent.containers.env import service_variables
from node.agent.containers.qos import limits_of
from node.agent.containers.runtime_classes import handler_of
from node.agent.containers.security_context import check_apparmor, security_of
from node.agent.context import NodeContext
from node.agent.images.manager import MISSING_PULL_SECRET
from node.agent.like_docker import hooks, own_files
from node.agent.like_docker.preparation import Preparer
from node.agent.nodestatus.machine_info import apparmor
from node.agent.pod import draining
from node.agent.prober.prober import HOOK_TIMEOUT
from node.agent.prober.worker import ProbeResult
from node.agent.state.failures import ActionError, truncate_message
from node.agent.state.model import (
    COMMANDED_LABEL,
    EXCUSED_LABEL,
    IMAGE_REF_LABEL,
    MAX_GRACE_SECONDS,
    ROUND_LABEL,
    SANDBOX,
    STOPPED_FOR_FAILURE,
    Action,
    AttachNetwork,
    InspectImage,
    ReleaseSandbox,
    RemoveContainer,
    RemoveSandbox,
    ResizeContainer,
    ResumeContainer,
    RunPostStartHook,
    RunSandbox,
    SetUpVolumes,
    StartContainer,
    StopContainer,
    StopSandbox,
    TearDown,
    commanded_attempt,
    is_live,
    newest,
)
from node.agent.state.restarts import has_changed
from node.agent.staticpods.file_source import is_static
from node.agent.status.images import digests_of, repository_digest
from node.images.names import id_if_renamed
from node.kept_files import Stamp
from node.runtime.interface import (
    Container,
    ContainerConfig,
    ContainerRuntimeError,
    ContainerState,
    Image,
    LogOptions,
    Sandbox,
)
from node.runtime.process_bounds import with_bound
from node.volumes import drill
from node.volumes.interface import VolumeError, fault_behind

# Minimum seconds between the stop signal and SIGKILL, however long the hook took.
_MIN_GRACE = 2.0
_PARALLEL_STARTS = 2
_SLOW_START_THRESHOLD = 45.0
# How long a start waits for the API to bring its volumes up to date. Without the API, it uses the files that there are.
_REFRESH_TIMEOUT = 5.0
# Seconds for which the volumes' files are new enough for a pod's first container.
_FRESH_FOR_FIRST_START = 10.0


class ActionExecutor:
    """Works on one pod. What it remembers can be found again: after a restart of the agent it starts empty."""

    def __init__(self, node: NodeContext, pod: Callable[[], Pod]) -> None:
        self._node = node
        self._pod = pod
        self.volumes: dict[str, Path] | None = None
        self.torn_down = False
        self.released_sandboxes: set[str] = set()
        self.unfit_sandboxes: set[str] = set()
        # Keys of the actions that can safely be cancelled right now.
        self.interruptible: set[str] = set()
        self._pre_stop_done: set[str] = set()
        # One container at a time is prepared, which bounds the pod's threads when a volume hangs.
        self._disk_lock = asyncio.Lock()
        # Keeps a pod with many containers from filling the node's queue of starts.
        self._start_limit = asyncio.Semaphore(_PARALLEL_STARTS)
        # By container id, why it was stopped for a restart: the value for `STOPPED_LABEL`.
        self.stopped: dict[str, str] = {}
        self.post_start_pending: set[str] = set()
        # By container id, when its grace period ends.
        self.kill_times: dict[str, datetime] = {}
        self._refresh_lock = asyncio.Lock()
        self._refreshed_at = 0.0
        self._etc_stamps: tuple[Stamp, ...] = ()
        self._like_docker = Preparer(node, pod)

    async def recall(self) -> None:
        """Find what an earlier agent has noted."""
        pod_dir = self._node.volumes.pod_dir(self._pod().uid)
        self.stopped = await self._node.blocking(lambda: files.read_stop_reasons(pod_dir))
        self.post_start_pending = await self._node.blocking(lambda: files.read_post_start_pending(pod_dir))

    async def refresh_volumes(self, max_age: float = 0.0) -> None:
        """Bring ConfigMaps, Secrets and the like up to date, unless they were read at most `max_age` seconds ago."""
        since = self._node.clock.monotonic() - max_age
        async with self._refresh_lock:
            if self._refreshed_at < since:
                began = self._node.clock.monotonic()
                await self._node.volumes.refresh(self._pod())
                self._refreshed_at = began

    async def restore_etc(self) -> None:
        """Write the pod's hosts and resolv.conf again if they are damaged. Raises OSError."""
        node, pod = self._node, self._pod()
        pod_dir = node.volumes.pod_dir(pod.uid)
        if (stamps := files.etc_stamps(pod_dir)) == self._etc_stamps:
            return
        sandbox = next((sandbox for sandbox in node.pleg.seen(pod.uid).sandboxes if sandbox.ready), None)
        # A start that hangs holds the lock, and must not hold up the refresh of tokens.
        if sandbox is None or self._disk_lock.locked() or not (address := self._address(sandbox)):
            return
        async with self._disk_lock:
            if await node.blocking(lambda: files.is_etc_damaged(pod_dir)):
                await self._files(pod, address)
        self._etc_stamps = stamps

    def only_inspects(self) -> bool:
        """As `PodFacts.only_inspects`."""
        return self._like_docker.only_inspects()

    async def do(self, action: Action) -> None:  # noqa: C901, PLR0912 - one case for each action
        """Do one action to its end."""
        match action:
            case RunSandbox():
                await self._run_sandbox(action.attempt)
            case AttachNetwork():
                await self._attach(action.sandbox)
            case SetUpVolumes():
                await self._set_up_volumes()
            case StartContainer():
                await self._start(action)
            case InspectImage():
                with self._cancellable(action.key):
                    await self._image_for(action.spec)
            case ResumeContainer() | RunPostStartHook():
                await self._resume(action)
            case StopContainer():
                await self._stop(action)
            case ResizeContainer():
                await self._resize(action)
            case StopSandbox():
                await self._detach(action.sandbox)
                await self._node.runtime.stop_sandbox(action.sandbox.id)
            case ReleaseSandbox():
                await self._release(action)
            case RemoveSandbox():
                await self._remove_sandbox(action)
            case RemoveContainer():
                await self._keep_logs([action.container])
                await self._give_files_back(action.container)
                await self._node.runtime.remove_container(action.container.id)
                await self._forget(action.container.id)
            case TearDown():
                await self._node.volumes.tear_down(self._pod().uid)
                self.volumes = None
                self.torn_down = True

    def report_mount_failure(self, error: Exception) -> None:
        """The event about a volume that cannot be set up."""
        annotations = volume_faults.annotations_of(fault_behind(error))
        message = truncate_message(str(error))
        self._node.events.record(self._pod(), "FailedMount", message, type=WARNING, annotations=annotations)

    def report(
        self, reason: str, message: str, *, warning: bool = False, container: str = "", fault: PullFault | None = None
    ) -> None:
        """An event about the pod, or about one container of it."""
        pod = self._pod()
        path = ""
        if container:
            fields = {"initContainers": pod.spec.init_containers, "ephemeralContainers": pod.spec.ephemeral_containers}
            field = next((f for f, specs in fields.items() if any(c.name == container for c in specs)), "containers")
            path = f"spec.{field}{{{container}}}"
        self._node.events.record(
            pod,
            reason,
            truncate_message(message),
            type=WARNING if warning else NORMAL,
            field_path=path,
            annotations=pull_faults.annotations_of(fault),
        )

    # --- sandbox

    async def _run_sandbox(self, attempt: int) -> None:
        pod = self._pod()
        if pod.spec.resource_claims:
            # The scheduler holds such a pod back, but `nodeName` and other schedulers bypass it.
            raise ContainerRuntimeError(NO_RESOURCE_CLAIMS, reason="FailedPrepareDynamicResources")
        if attempt:
            self.report("SandboxChanged", "Pod sandbox changed, it will be killed and re-created.")
        hostname = self._kernel_hostname(pod)
        if not pod.spec.host_network:
            with self._cancellable(SANDBOX):
                await self._node.gate.passed()
        handler = await handler_of(pod.spec.runtime_class_name, self._node.read)
        first_id = 0
        if pod.spec.host_users is False:
            first_id = await self._node.blocking(lambda: user_namespaces.allocate(self._node.volumes.pod_dir(pod.uid)))
        config = await self._like_docker.for_sandbox(sandbox_config(pod, attempt, hostname, handler, first_id))
        config = docker_defaults.for_sandbox(config, self._node.settings.current, self._node.runtime_version)
        async with self._node.sandbox_slots.slot(), self._node.starts.slot():
            sandbox = await self._node.runtime.run_sandbox(config)
        # Outside the slots: it may wait for the network policies of the pod's namespace.
        await self._attach(sandbox)

    async def _attach(self, sandbox: Sandbox) -> None:
        if self._pod().spec.host_network:
            return
        if sandbox.network_namespace is None:
            raise ActionError("FailedCreatePodSandBox", "the sandbox has no network namespace")
        address = sandbox.address or await self._node.network.attach(sandbox.id, sandbox.network_namespace, self._pod())
        await self._node.network.admit(self._pod(), address, sandbox.network_namespace)
        self._node.pleg.set_address(sandbox.id, address)

    async def _detach(self, sandbox: Sandbox) -> None:
        if not self._pod().spec.host_network:
            await self._node.network.detach(sandbox.id)
            self._node.pleg.set_address(sandbox.id, "")

    async def _release(self, action: ReleaseSandbox) -> None:
        await self._detach(action.sandbox)
        if action.stop:
            await self._node.runtime.stop_sandbox(action.sandbox.id)
        if self._node.log_keeper is not None:
            # The logs are copied when the pod's object is gone, and only that says whose they are.
            await self._node.log_keeper.note(self._pod().uid)
        self.released_sandboxes.add(action.sandbox.id)

    async def _remove_sandbox(self, action: RemoveSandbox) -> None:
        if not action.deferred:
            await self._detach(action.sandbox)
        containers = self._node.pleg.seen(self._pod().uid).containers
        await self._keep_logs([c for c in containers if c.sandbox_id == action.sandbox.id])
        await self._node.runtime.remove_sandbox(action.sandbox.id)

    # --- containers

    async def _image_for(self, spec: ContainerSpec) -> Image:
        """Pull a container's image if that is needed. An inspection ends here, as `Preparer.report_image` says."""

        def report(reason: str, message: str, warning: bool, fault: PullFault | None = None) -> None:
            container = "" if reason == MISSING_PULL_SECRET else spec.name
            self.report(reason, message, warning=warning, container=container, fault=fault)

        image = await self._node.images.ensure(self._pod(), spec, report, await self._images_used())
        await self._like_docker.report_image(spec, image)
        return image

    async def _start(self, action: StartContainer) -> None:
        node, pod, spec = self._node, self._pod(), action.spec
        async with AsyncExitStack() as stack:
            with self._cancellable(action.key):
                image = await self._image_of_last_attempt(spec, await self._image_for(spec))
                await self._like_docker.wait_for_others(spec)
                await self._refresh_for_start()
                await stack.enter_async_context(self._start_limit)
                address = self._address(action.sandbox)
                try:
                    env = await node.environment.build(pod, spec, self._services(pod), address, self.volumes)
                except ActionError as error:
                    self.report("Failed", f"Error: {error}", warning=True, container=spec.name)
                    raise
            await self._free_ports(action)
            container = await self._create_and_start(action, image, env, address)
        await self._post_start(action.key, container, spec, address)

    async def _free_ports(self, action: StartContainer) -> None:
        """Docker gives a restarted container a new network, in which its program can listen without SO_REUSEADDR.

        While another container of the pod runs, a connection that looks closed may be one from which it still reads.
        """
        pod = self._pod()
        # Not that of the action: its sandbox may have died during a pull, and its pid may be another process's by now.
        namespace = self._node.pleg.network_namespace(pod.uid)
        if not action.attempt or namespace is None or pod.spec.host_network or not like_docker.is_requested(pod):
            return
        if not any(map(is_live, self._node.pleg.seen(pod.uid).containers)):
            await self._node.network.forget_connections(namespace)

    def _attempts(self, name: str) -> list[Container]:
        """The attempts of a container that may pass their files on."""
        if not own_files.applies(self._node, self._pod(), name):
            return []
        return [c for c in self._node.pleg.seen(self._pod().uid).containers if c.name == name and not is_live(c)]

    async def _image_of_last_attempt(self, spec: ContainerSpec, named: Image) -> Image:
        """A container's files lie on top of its image, so it keeps that even if the tag has moved, as in Docker."""
        last = newest(self._attempts(spec.name))
        if last is None or last.image_id == named.id or has_changed(spec, last):
            return named
        return await self._node.runtime.image(last.image_id) or named

    async def _give_files_back(self, container: Container) -> None:
        """A container that could not be started is replaced, and may have the files of the attempt before it."""
        if container.state is ContainerState.CREATED and (label := container.labels.get(own_files.LABEL)):
            earlier = (c for c in self._attempts(container.name) if c.attempt < container.attempt)
            if (before := newest(earlier)) is not None:
                await own_files.bring(self._node, label, [container], before.id)

    async def _refresh_for_start(self) -> None:
        """A container that restarts to read its new configuration must find it."""
        first = not self._node.pleg.seen(self._pod().uid).containers
        with suppress(TimeoutError):
            async with asyncio.timeout(_REFRESH_TIMEOUT):
                await self.refresh_volumes(_FRESH_FOR_FIRST_START if first else 0.0)

    async def _images_used(self) -> set[str]:
        """The ids of the images that this pod's containers have run here."""
        pod = self._pod()
        statuses = (*pod.status.init_container_statuses, *pod.status.container_statuses)
        containers = self._node.pleg.seen(pod.uid).containers
        used = {c.image_id for c in containers} | {s.image_id for s in statuses}
        present = {c.name for c in containers}
        for reference in {s.image_id for s in statuses if "@" in s.image_id and s.name not in present}:
            if (image := await self._node.runtime.image(reference)) is not None:
                used.add(image.id)
        return used

    async def _create_and_start(
        self, action: StartContainer, image: Image, env: Sequence[tuple[str, str]], address: str
    ) -> Container:
        node, spec = self._node, action.spec
        try:
            # Before taking one of the node's turns: a volume may hang.
            config = with_bound(await self._configure(action, image, env, address), node.process_bound())
            await self._check_sandbox(action.sandbox, config)
            async with AsyncExitStack() as slot:
                with self._cancellable(action.key):
                    await slot.enter_async_context(node.starts.slot())
                with self._report_if_slow(spec):
                    container_id = await node.runtime.create_container(action.sandbox, config)
                    self.report("Created", f"Container created: {spec.name}", container=spec.name)
                    container = _created(container_id, action.sandbox, config, image, node.clock.now())
                    await self._start_created(container, spec)
        except ActionError as error:
            self.report("Failed", f"Error: {error}", warning=True, container=spec.name)
            raise
        except ContainerRuntimeError as failure:
            # A failed start has already been reported.
            if not failure.unavailable and failure.reason != "RunContainerError":
                self.report("Failed", f"Error: {failure}", warning=True, container=spec.name)
            raise
        return container

    async def _check_sandbox(self, sandbox: Sandbox, config: ContainerConfig) -> None:
        """Have the sandbox replaced if a container with no-new-privileges would restart under an unfit runtime.

        Stored (0.5.0): it chose crun also where such a container cannot send signals.

        A container follows the runtime of its sandbox, so one that crashes for that reason would go on crashing after
        the upgrade. Only a restart counts, so that neither an upgrade nor `kubectl debug` stops a pod that works. A pod
        that never restarts would fail with its sandbox, and one with a RuntimeClass would get the same runtime again.
        """
        spec = self._pod().spec
        is_hardened_restart = config.attempt > 0 and not config.security.allow_privilege_escalation
        if not is_hardened_restart or spec.restart_policy == "Never" or spec.runtime_class_name:
            return
        if await self._node.runtime.is_sandbox_unfit(sandbox.id):
            self.unfit_sandboxes.add(sandbox.id)
            text = "the pod gets a new sandbox, because its OCI runtime fails containers with no-new-privileges"
            raise ActionError("CreateContainerError", text)

    async def _configure(
        self, action: StartContainer, image: Image, env: Sequence[tuple[str, str]], address: str
    ) -> ContainerConfig:
        node, pod, spec = self._node, self._pod(), action.spec
        with self._cancellable(action.key):
            devices = await node.devices.prepare(pod, spec)
            await self._disk_lock.acquire()
        try:
            await self._verify_volumes()
            prepared = await self._like_docker.prepare(spec, image, self.volumes or {})
            spec = prepared.spec
            security = security_of(pod, spec, image, node.config.data_dir / "seccomp")
            options = RunContainerOptions(
                env=devices.environment(env),
                volumes=prepared.volumes,
                files=await self._files(pod, address),
                message_file=await self._message_file(pod, spec, action.attempt),
                limits=limits_of(pod.spec, spec, capacity=node.host.memory_bytes),
                security=docker_defaults.for_container(security, node.settings.current),
                pin=partial(node.volumes.pin, pod.uid, spec.name),
                recursive_read_only=node.runtime_version.recursive_read_only,
                hostname=self._kernel_hostname(pod),
            )
            check_apparmor(options.security, enabled=apparmor())
            omitted = {**omissions.of_start(env, options.security), **prepared.omitted}
            attempts = [c for c in self._attempts(spec.name) if c.image_id == image.id]
            if not (inode := await own_files.locate(node, attempts)) and attempts:
                omitted[UNLIKE_DOCKER] = "; ".join(filter(None, (omitted.get(UNLIKE_DOCKER), own_files.LOST)))
            for reason, text in omitted.items():
                self.report(reason, text, warning=True, container=spec.name)
            config = await node.blocking(
                lambda: container_config(pod, spec, spec.image, action.attempt, action.backoff, options)
            )
        finally:
            self._disk_lock.release()
        config = devices.apply(prepared.apply(config))
        labels = {
            **config.labels,
            **omissions.labels_of(omitted),
            IMAGE_REF_LABEL: repository_digest(spec.image, digests_of(spec.image, image)),
            ROUND_LABEL: str(action.round),
            COMMANDED_LABEL: str(action.commanded),
            EXCUSED_LABEL: str(action.excused),
            own_files.LABEL: inode,
        }
        image_id = image.id if attempts else id_if_renamed(image)
        return replace(config, image_id=image_id, target=self._target(spec), labels=labels)

    async def _set_up_volumes(self) -> None:
        self.torn_down = False
        # A static pod is not from the backup, and must start without the API.
        if not is_static(self._pod()):
            await drill.admit(self._pod(), self._node.volumes)
        self.volumes = await self._node.volumes.set_up(self._pod())
        self._refreshed_at = self._node.clock.monotonic()

    async def _verify_volumes(self) -> None:
        """A disk may have been unmounted since the volumes were set up."""
        try:
            paths = await self._node.volumes.verify(self._pod())
        except VolumeError as error:
            self.report_mount_failure(error)
            raise ActionError("CreateContainerConfigError", str(error)) from error
        if self.volumes is not None:
            self.volumes |= paths

    async def _start_created(self, container: Container, spec: ContainerSpec) -> None:
        earlier = [c for c in self._attempts(spec.name) if c.attempt < container.attempt]
        label = container.labels.get(own_files.LABEL, "") if earlier else ""
        has_files = await own_files.bring(self._node, label, earlier, container.id)
        # Compose runs the hook when it starts a container, and knows nothing of a restart after a crash.
        is_automatic = container.attempt > commanded_attempt(container)
        last = newest(earlier)
        was_started = last is not None and last.started_at is not None and last.id not in self.post_start_pending
        has_run = has_files and is_automatic and was_started
        if spec.lifecycle is not None and spec.lifecycle.post_start is not None and not has_run:
            await self._set_post_start_pending(container.id, pending=True)
        try:
            await self._node.runtime.start_container(container.id)
        except ContainerRuntimeError as failure:
            if not failure.unavailable:
                self.report("Failed", f"Error: {failure}", warning=True, container=spec.name)
            raise
        self.report("Started", f"Container started: {spec.name}", container=spec.name)

    async def _resume(self, action: ResumeContainer | RunPostStartHook) -> None:
        """Finish the start that an earlier agent began."""
        if isinstance(action, ResumeContainer):
            async with self._disk_lock:
                await self._verify_volumes()
            async with self._start_limit, self._node.starts.slot():
                await self._start_created(action.container, action.spec)
        runtime_pod = self._node.pleg.seen(self._pod().uid)
        sandbox = next((s for s in runtime_pod.sandboxes if s.id == action.container.sandbox_id), None)
        address = self._address(sandbox) if sandbox is not None else ""
        await self._post_start(action.key, action.container, action.spec, address)

    async def _post_start(self, key: str, container: Container, spec: ContainerSpec, address: str) -> None:
        hook = spec.lifecycle.post_start if spec.lifecycle is not None else None
        if hook is None or container.id not in self.post_start_pending:
            return
        with self._cancellable(key):
            result = await self._node.hooks.hook(hook, spec, container.id, address)
            if result.ok:
                result = await self._run_further_hooks(spec, container, HOOK_TIMEOUT, is_start=True)
        if result.ok:
            await self._set_post_start_pending(container.id, pending=False)
            return
        self.report("FailedPostStartHook", f"PostStartHook failed: {result.message}", warning=True, container=spec.name)
        # The next decision stops it.
        await self._record_stop_reason(container.id, STOPPED_FOR_FAILURE)

    async def _run_further_hooks(
        self, spec: ContainerSpec, container: Container, seconds: float, *, is_start: bool
    ) -> ProbeResult:
        node, pod = self._node, self._pod()

        async def variables() -> dict[str, str]:
            address = node.host.address if pod.spec.host_network else node.pleg.address(container.sandbox_id)
            return dict(await node.environment.build(pod, spec, self._services(pod), address, self.volumes))

        commands = self._like_docker.hooks(spec.name, is_start=is_start)
        return await hooks.run(node, pod, spec, container, commands, variables, seconds)

    async def _record_stop_reason(self, container_id: str, why: str) -> None:
        """Before it is stopped: its end must not be seen without the reason."""
        if self.stopped.get(container_id) != why:
            self.stopped[container_id] = why
            pod_dir = self._node.volumes.pod_dir(self._pod().uid)
            # A full disk must not keep it from being stopped.
            with suppress(OSError):
                await self._node.blocking(lambda: files.record_stop_reason(pod_dir, container_id, why))

    async def _set_post_start_pending(self, container_id: str, *, pending: bool) -> None:
        pod_dir = self._node.volumes.pod_dir(self._pod().uid)
        # A full disk must not keep it from starting.
        with suppress(OSError):
            await self._node.blocking(lambda: files.set_post_start_pending(pod_dir, container_id, pending))
        (self.post_start_pending.add if pending else self.post_start_pending.discard)(container_id)

    async def _keep_logs(self, containers: Sequence[Container]) -> None:
        if self._node.log_keeper is not None:
            await self._node.log_keeper.keep(containers)

    async def _forget(self, container_id: str) -> None:
        self._pre_stop_done.discard(container_id)
        self.kill_times.pop(container_id, None)
        if container_id in self.post_start_pending:
            await self._set_post_start_pending(container_id, pending=False)
        if self.stopped.pop(container_id, None) is not None:
            pod_dir = self._node.volumes.pod_dir(self._pod().uid)
            with suppress(OSError):
                await self._node.blocking(lambda: files.remove_stop_reason(pod_dir, container_id))

    async def _stop(self, action: StopContainer) -> None:
        container, spec, grace = action.container, action.spec, min(action.grace_seconds, MAX_GRACE_SECONDS)
        if action.again:
            await self._record_stop_reason(container.id, action.again)
        if container.id not in self._pre_stop_done:
            self.report("Killing", action.message, container=container.name)
        hook = spec.lifecycle.pre_stop if spec is not None and spec.lifecycle is not None else None
        if hook is not None and spec is not None and grace > 0 and container.id not in self._pre_stop_done:
            self._pre_stop_done.add(container.id)
            started_at = self._node.clock.monotonic()
            result = await self._run_pre_stop_hook(hook, spec, container, grace)
            if result.ok:
                left = grace - (self._node.clock.monotonic() - started_at)
                result = await self._run_further_hooks(spec, container, left, is_start=False)
            if not result.ok:
                text = f"PreStopHook failed: {result.message}"
                self.report("FailedPreStopHook", text, warning=True, container=container.name)
            grace = max(_MIN_GRACE, grace - (self._node.clock.monotonic() - started_at))
        self._pre_stop_done.add(container.id)
        self.kill_times[container.id] = self._node.clock.now() + timedelta(seconds=grace)
        await self._node.runtime.stop_container(container.id, grace)

    async def _run_pre_stop_hook(
        self, hook: LifecycleHandler, spec: ContainerSpec, container: Container, grace: float
    ) -> ProbeResult:
        """Run a container's preStop hook. The sleep of a site that Compose has made ends when the site is drained."""
        pod, node = self._pod(), self._node
        sandboxes = node.pleg.seen(pod.uid).sandboxes
        network = next((each.network_namespace for each in sandboxes if each.id == container.sandbox_id), None)
        address = node.host.address if pod.spec.host_network else node.pleg.address(container.sandbox_id)
        is_site_pause = like_docker.is_requested(pod) and hook.sleep and hook.sleep.seconds == like_docker.DRAIN_SECONDS
        if is_site_pause and network is not None and address and node.proxies_have_stopped is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(min(like_docker.DRAIN_SECONDS, grace)):
                    await draining.until_drained(
                        lambda: draining.is_replaced(pod, node.slices.all()),
                        partial(node.proxies_have_stopped, node.host.addresses(address)),
                        lambda: node.blocking(lambda: draining.read_inbound(network)),
                    )
            return ProbeResult(True)
        return await node.hooks.hook(hook, spec, container.id, address, grace)

    async def _resize(self, action: ResizeContainer) -> None:
        limits = limits_of(self._pod().spec, action.spec, capacity=self._node.host.memory_bytes)
        if limits.memory_bytes:
            usage = await self._node.runtime.usage()
            used = next((u.memory_working_set_bytes for u in usage if u.container_id == action.container.id), 0)
            if used > limits.memory_bytes:
                # The kernel would end it.
                text = f"attempting to set the memory limit ({limits.memory_bytes}) below current usage ({used})"
                raise ActionError("ResizeError", f"container {action.spec.name}: {text}")
        await self._node.runtime.update_container(action.container.id, limits)

    # --- what a container needs

    def _target(self, spec: ContainerSpec) -> str:
        """The id of the container whose process namespace an ephemeral container joins, or empty."""
        name = spec.target_container_name if isinstance(spec, EphemeralContainer) else ""
        if not name:
            return ""
        containers = self._node.pleg.seen(self._pod().uid).containers
        target = newest(c for c in containers if c.name == name and is_live(c))
        if target is None:
            raise ActionError("CreateContainerConfigError", f"unable to find target container {name}: it does not run")
        return target.id

    def _address(self, sandbox: Sandbox) -> str:
        if self._pod().spec.host_network:
            return self._node.host.address
        return self._node.pleg.address(sandbox.id)

    def _services(self, pod: Pod) -> dict[str, str]:
        if not self._node.services.has_synced and is_static(pod):
            return {}
        if not self._node.services.has_synced:
            raise ActionError(
                "CreateContainerConfigError",
                "services have not yet been read at least once, cannot construct envvars",
            )
        return service_variables(self._node.services.all(), pod.namespace, links=pod.spec.enable_service_links)

    def _kernel_hostname(self, pod: Pod) -> str:
        """With the host's network it is the host's, which need not be the node's name."""
        if pod.spec.host_network:
            return socket.gethostname()
        config = self._node.config
        return dns.kernel_hostname_of(pod, dns.hostname_of(pod, config.name), config.cluster)

    async def _files(self, pod: Pod, address: str) -> dict[str, Path]:
        node = self._node
        cluster = node.config.cluster
        hostname = dns.hostname_of(pod, node.config.name)

        def write() -> dict[str, Path]:
            resolver = dns.resolver_of(pod, cluster, dns.host_resolver(node.host_resolv))
            host_file = node.host_hosts.read_text(errors="replace") if pod.spec.host_network else ""
            hosts = dns.hosts_of(pod, cluster, hostname, address, host_file)
            pod_dir = node.volumes.pod_dir(pod.uid)
            return files.write_etc(pod_dir, hosts=hosts, resolv=resolver.text(), hostname=self._kernel_hostname(pod))

        return await node.blocking(write)

    async def _message_file(self, pod: Pod, spec: ContainerSpec, attempt: int) -> Path | None:
        if not spec.termination_message_path:
            return None
        pod_dir = self._node.volumes.pod_dir(pod.uid)
        return await self._node.blocking(lambda: files.make_message_file(pod_dir, spec.name, attempt))

    async def termination_message(self, container: Container, spec: ContainerSpec | None) -> str:
        """What a container that has ended left as a message."""
        uid = self._pod().uid
        pod_dir = self._node.volumes.pod_dir(uid)
        text = await self._node.blocking(lambda: files.read_message(pod_dir, container.name, container.attempt))
        if text or not files.falls_back_to_logs(spec, container.exit_code):
            return text
        tail = b""
        try:
            async with asyncio.timeout(5.0):
                options = LogOptions(tail_lines=files.FALLBACK_LINES)
                async for chunk in self._node.runtime.logs(container.id, options):
                    tail = (tail + chunk)[-files.FALLBACK_BYTES :]
        except (ContainerRuntimeError, TimeoutError):
            return ""
        return tail.decode(errors="replace")

    @contextmanager
    def _report_if_slow(self, spec: ContainerSpec) -> Iterator[None]:
        """A start that hangs is retried without an error, and the pod would only say ContainerCreating."""
        text = f"The runtime has not started the container within {_SLOW_START_THRESHOLD:g} s"
        text += "; check its image and its mounts"
        report = partial(self.report, "SlowStart", text, warning=True, container=spec.name)
        timer = asyncio.get_running_loop().call_later(_SLOW_START_THRESHOLD, report)
        try:
            yield
        finally:
            timer.cancel()

    @contextmanager
    def _cancellable(self, key: str) -> Iterator[None]:
        self.interruptible.add(key)
        try:
            yield
        finally:
            self.interruptible.discard(key)


def _created(container_id: str, sandbox: Sandbox, config: ContainerConfig, image: Image, now: datetime) -> Container:
    """A container that has just been created, as the next read of the runtime would show it."""
    where = container_id, sandbox.id, sandbox.pod, config.name, config.attempt
    return Container(*where, ContainerState.CREATED, config.image, image.id, now, labels=config.labels)
