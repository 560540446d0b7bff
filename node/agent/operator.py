"""Does what the pod machine asks for, one action at a time; knows nothing of why.

Any step may raise an exception that `node.agent.failures` knows; the caller retries later.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import EphemeralContainer
from kybern.client.events import NORMAL, WARNING
from node.agent import pod_files, resolv, user_ranges
from node.agent.container_config import Prepared, container_config, sandbox_config
from node.agent.context import NodeContext
from node.agent.environment import service_variables
from node.agent.failures import ActionError
from node.agent.host import apparmor
from node.agent.model import (
    SANDBOX,
    TROUBLE,
    Action,
    AttachNetwork,
    RemoveContainer,
    RemoveSandbox,
    ResizeContainer,
    ResumeContainer,
    RunSandbox,
    SetUpVolumes,
    StartContainer,
    StopContainer,
    StopSandbox,
    TearDown,
    is_live,
    newest,
)
from node.agent.qos import limits_of
from node.agent.runtime_classes import handler_of
from node.agent.security import check_apparmor, security_of
from node.agent.static_pods import is_static
from node.runtime.interface import Container, LogOptions, RuntimeFailure, Sandbox

# Minimum seconds between the stop signal and SIGKILL, however long the hook took.
_LEAST_GRACE = 2.0


class PodOperator:
    """Works on one pod. What it remembers can be found again: after a restart of the agent it starts empty."""

    def __init__(self, node: NodeContext, pod: Callable[[], Pod]) -> None:
        self._node = node
        self._pod = pod
        self.volumes: dict[str, Path] | None = None
        self.torn_down = False
        # Keys of the actions that can safely be cancelled right now.
        self.interruptible: set[str] = set()
        self._hooked: set[str] = set()
        # By container id, why it was stopped for a restart: `CHANGED` or `TROUBLE`.
        self.stopped: dict[str, str] = {}

    async def recall(self) -> None:
        """Find what an earlier agent has noted."""
        pod_dir = self._node.volumes.pod_dir(self._pod().uid)
        self.stopped = await self._node.blocking(lambda: pod_files.read_stops(pod_dir))

    async def do(self, action: Action) -> None:
        """Do one action to its end."""
        match action:
            case RunSandbox():
                await self._run_sandbox(action.attempt)
            case AttachNetwork():
                await self._attach(action.sandbox)
            case SetUpVolumes():
                self.torn_down = False
                self.volumes = await self._node.volumes.set_up(self._pod())
            case StartContainer():
                await self._start(action)
            case ResumeContainer():
                await self._resume(action)
            case StopContainer():
                await self._stop(action)
            case ResizeContainer():
                await self._resize(action)
            case StopSandbox():
                await self._detach(action.sandbox)
                await self._node.runtime.stop_sandbox(action.sandbox.id)
            case RemoveSandbox():
                await self._detach(action.sandbox)
                await self._node.runtime.remove_sandbox(action.sandbox.id)
            case RemoveContainer():
                await self._node.runtime.remove_container(action.container.id)
                await self._forget_stop(action.container.id)
            case TearDown():
                await self._node.volumes.tear_down(self._pod().uid)
                self.volumes = None
                self.torn_down = True

    def report(self, reason: str, message: str, *, warning: bool = False, container: str = "") -> None:
        """An event about the pod, or about one container of it."""
        pod = self._pod()
        path = ""
        if container:
            fields = {"initContainers": pod.spec.init_containers, "ephemeralContainers": pod.spec.ephemeral_containers}
            field = next((f for f, specs in fields.items() if any(c.name == container for c in specs)), "containers")
            path = f"spec.{field}{{{container}}}"
        self._node.events.record(pod, reason, message, type=WARNING if warning else NORMAL, field_path=path)

    # --- sandbox

    async def _run_sandbox(self, attempt: int) -> None:
        pod = self._pod()
        hostname = resolv.hostname_of(pod, self._node.config.name)
        hostname = resolv.kernel_name_of(pod, hostname, self._node.config.cluster)
        if not pod.spec.host_network:
            with self._may_be_given_up(SANDBOX):
                await self._node.gate.passed()
        handler = await handler_of(pod.spec.runtime_class_name, self._node.read)
        first_id = 0
        if pod.spec.host_users is False:
            first_id = await self._node.blocking(lambda: user_ranges.allocate(self._node.volumes.pod_dir(pod.uid)))
        async with self._node.sandbox_turns, self._node.starts:
            sandbox = await self._node.runtime.run_sandbox(sandbox_config(pod, attempt, hostname, handler, first_id))
            await self._attach(sandbox)

    async def _attach(self, sandbox: Sandbox) -> None:
        if self._pod().spec.host_network:
            return
        if sandbox.network_namespace is None:
            raise ActionError("FailedCreatePodSandBox", "the sandbox has no network namespace")
        address = sandbox.address or await self._node.network.attach(sandbox.id, sandbox.network_namespace, self._pod())
        await self._node.network.admit(self._pod(), address)
        self._node.observer.note_address(sandbox.id, address)

    async def _detach(self, sandbox: Sandbox) -> None:
        if not self._pod().spec.host_network:
            await self._node.network.detach(sandbox.id)
            self._node.observer.note_address(sandbox.id, "")

    # --- containers

    async def _start(self, action: StartContainer) -> None:
        node, pod, spec = self._node, self._pod(), action.spec

        def report(reason: str, message: str, warning: bool) -> None:
            self.report(reason, message, warning=warning, container=spec.name)

        with self._may_be_given_up(action.key):
            image = await node.images.ensure(pod, spec, report)
            address = self._address(action.sandbox)
            env = await node.environment.build(pod, spec, self._services(pod), address)
            await node.starts.acquire()
        try:
            made = Prepared(
                env=env,
                volumes=self.volumes or {},
                files=await self._files(pod, address),
                message_file=await self._message_file(pod, spec, action.attempt),
                limits=limits_of(pod.spec, spec, capacity=node.host.memory_bytes),
                security=security_of(pod, spec, image, node.config.data_dir / "seccomp"),
                pin=partial(node.volumes.pin, pod.uid, spec.name),
                recursive_read_only=node.runtime_version.recursive_read_only,
            )
            check_apparmor(made.security, enabled=apparmor())
            config = await node.blocking(
                lambda: container_config(pod, spec, spec.image, action.attempt, action.backoff, made)
            )
            config = replace(config, target=self._target(spec))
            container_id = await node.runtime.create_container(action.sandbox, config)
            self.report("Created", f"Container created: {spec.name}", container=spec.name)
            await self._start_created(container_id, spec)
        except ActionError as error:
            self.report("Failed", f"Error: {error}", warning=True, container=spec.name)
            raise
        except RuntimeFailure as failure:
            # A failed start has already been reported.
            if not failure.unavailable and failure.reason != "RunContainerError":
                self.report("Failed", f"Error: {failure}", warning=True, container=spec.name)
            raise
        finally:
            node.starts.release()
        await self._post_start(action.key, container_id, spec, address)

    async def _start_created(self, container_id: str, spec: ContainerSpec) -> None:
        try:
            await self._node.runtime.start_container(container_id)
        except RuntimeFailure as failure:
            if not failure.unavailable:
                self.report("Failed", f"Error: {failure}", warning=True, container=spec.name)
            raise
        self.report("Started", f"Container started: {spec.name}", container=spec.name)

    async def _resume(self, action: ResumeContainer) -> None:
        async with self._node.starts:
            await self._start_created(action.container.id, action.spec)
        seen = self._node.observer.seen(self._pod().uid)
        sandbox = next((s for s in seen.sandboxes if s.id == action.container.sandbox_id), None)
        address = self._address(sandbox) if sandbox is not None else ""
        await self._post_start(action.key, action.container.id, action.spec, address)

    async def _post_start(self, key: str, container_id: str, spec: ContainerSpec, address: str) -> None:
        hook = spec.lifecycle.post_start if spec.lifecycle is not None else None
        if hook is None:
            return
        with self._may_be_given_up(key):
            answer = await self._node.hooks.hook(hook, spec, container_id, address)
        if not answer.ok:
            text = f"PostStartHook failed: {answer.message}"
            self.report("FailedPostStartHook", text, warning=True, container=spec.name)
            grace = float(self._pod().spec.termination_grace_period_seconds)
            self.report("Killing", "FailedPostStartHook", container=spec.name)
            await self._note_stop(container_id, TROUBLE)
            await self._node.runtime.stop_container(container_id, max(_LEAST_GRACE, grace))

    async def _note_stop(self, container_id: str, why: str) -> None:
        """Before it is stopped: its end must not be seen without the reason."""
        if self.stopped.get(container_id) != why:
            self.stopped[container_id] = why
            pod_dir = self._node.volumes.pod_dir(self._pod().uid)
            # A full disk must not keep it from being stopped.
            with suppress(OSError):
                await self._node.blocking(lambda: pod_files.note_stop(pod_dir, container_id, why))

    async def _forget_stop(self, container_id: str) -> None:
        if self.stopped.pop(container_id, None) is not None:
            pod_dir = self._node.volumes.pod_dir(self._pod().uid)
            with suppress(OSError):
                await self._node.blocking(lambda: pod_files.forget_stop(pod_dir, container_id))

    async def _stop(self, action: StopContainer) -> None:
        container, spec, grace = action.container, action.spec, action.grace_seconds
        if action.again:
            await self._note_stop(container.id, action.again)
        if container.id not in self._hooked:
            self.report("Killing", action.message, container=container.name)
        hook = spec.lifecycle.pre_stop if spec is not None and spec.lifecycle is not None else None
        if hook is not None and spec is not None and grace > 0 and container.id not in self._hooked:
            self._hooked.add(container.id)
            begun = self._node.clock.monotonic()
            address = self._node.observer.address(container.sandbox_id) or self._node.host.address
            answer = await self._node.hooks.hook(hook, spec, container.id, address, grace)
            if not answer.ok:
                text = f"PreStopHook failed: {answer.message}"
                self.report("FailedPreStopHook", text, warning=True, container=container.name)
            grace = max(_LEAST_GRACE, grace - (self._node.clock.monotonic() - begun))
        self._hooked.add(container.id)
        await self._node.runtime.stop_container(container.id, grace)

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
        containers = self._node.observer.seen(self._pod().uid).containers
        found = newest(c for c in containers if c.name == name and is_live(c))
        if found is None:
            raise ActionError("CreateContainerConfigError", f"unable to find target container {name}: it does not run")
        return found.id

    def _address(self, sandbox: Sandbox) -> str:
        if self._pod().spec.host_network:
            return self._node.host.address
        return self._node.observer.address(sandbox.id)

    def _services(self, pod: Pod) -> dict[str, str]:
        if not self._node.services.has_synced and is_static(pod):
            return {}
        if not self._node.services.has_synced:
            raise ActionError(
                "CreateContainerConfigError",
                "services have not yet been read at least once, cannot construct envvars",
            )
        return service_variables(self._node.services.all(), pod.namespace, links=pod.spec.enable_service_links)

    async def _files(self, pod: Pod, address: str) -> dict[str, Path]:
        node = self._node
        cluster = node.config.cluster
        hostname = resolv.hostname_of(pod, node.config.name)

        def write() -> dict[str, Path]:
            resolver = resolv.resolver_of(pod, cluster, resolv.host_resolver(node.host_resolv))
            host_file = node.host_hosts.read_text(errors="replace") if pod.spec.host_network else ""
            hosts = resolv.hosts_of(pod, cluster, hostname, address, host_file)
            pod_dir = node.volumes.pod_dir(pod.uid)
            name = resolv.kernel_name_of(pod, hostname, cluster)
            return pod_files.write_etc(pod_dir, hosts=hosts, resolv=resolver.text(), hostname=name)

        return await node.blocking(write)

    async def _message_file(self, pod: Pod, spec: ContainerSpec, attempt: int) -> Path | None:
        if not spec.termination_message_path:
            return None
        pod_dir = self._node.volumes.pod_dir(pod.uid)
        return await self._node.blocking(lambda: pod_files.make_message_file(pod_dir, spec.name, attempt))

    async def termination_message(self, container: Container, spec: ContainerSpec | None) -> str:
        """What a container that has ended left as a message."""
        uid = self._pod().uid
        pod_dir = self._node.volumes.pod_dir(uid)
        text = await self._node.blocking(lambda: pod_files.read_message(pod_dir, container.name, container.attempt))
        if text or not pod_files.wants_log(spec, container.exit_code):
            return text
        tail = b""
        try:
            async with asyncio.timeout(5.0):
                options = LogOptions(tail_lines=pod_files.FALLBACK_LINES)
                async for piece in self._node.runtime.logs(container.id, options):
                    tail = (tail + piece)[-pod_files.FALLBACK_BYTES :]
        except (RuntimeFailure, TimeoutError):
            return ""
        return tail.decode(errors="replace")

    @contextmanager
    def _may_be_given_up(self, key: str) -> Iterator[None]:
        self.interruptible.add(key)
        try:
            yield
        finally:
            self.interruptible.discard(key)
