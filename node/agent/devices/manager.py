"""Follows the devices that plugins advertise, and gives each to one pod at a time.

Allocations are written to `data_dir/devices.json` before a container gets them. Nothing releases one: it ends when its
pod has ended and nothing of the pod runs any more.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.api import quantity
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Node, Pod
from kybern.backoff import Backoff
from node.agent.devices.allocation import (
    Allocation,
    Checkpoint,
    ContainerDevices,
    allocations_of,
    choose,
    requests_of,
    resources_of,
    reusable,
)
from node.agent.devices.interface import Plugin, PluginError
from node.agent.pleg import RuntimePod
from node.agent.state.failures import ActionError
from node.agent.state.model import is_live
from node.volumes.interface import Blocking

log = logging.getLogger(__name__)

# Seconds for which the devices of a plugin that has gone still count as capacity, as in the kubelet.
PLUGIN_TIMEOUT = 300.0
# Seconds for which a new pod waits for a plugin that restarts, or registers with an agent that has restarted.
REGISTRATION_TIMEOUT = 30.0


class UnavailableError(Exception):
    """There are not enough devices, or their plugin has failed."""


class RetryError(UnavailableError):
    """The devices cannot be given yet, through no fault of the pod's or the plugin's."""


@dataclass(frozen=True, slots=True)
class NodeView:
    """What the rest of the agent knows."""

    # The pods that may still start containers here.
    pods: Callable[[], Iterable[Pod]]
    # Whether `pods` is complete: the API may not have answered since the agent started.
    synced: Callable[[], bool]
    runtime: Callable[[], Mapping[str, RuntimePod]]
    node: Callable[[], Awaitable[Node]]
    # Called when `DeviceManager.counts` may have changed.
    changed: Callable[[], None]


@dataclass
class _Resource:
    plugin: Plugin | None = None
    # Whether each device is healthy, by id.
    devices: Mapping[str, bool] = field(default_factory=dict)
    # Set while the plugin's list is current.
    connected: asyncio.Event = field(default_factory=asyncio.Event)
    # When it was last connected, on the loop's clock.
    seen_at: float = 0.0
    # Plugins expect one Allocate at a time.
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    follower: asyncio.Task[None] | None = None

    def healthy(self) -> set[str]:
        return {device for device, healthy in self.devices.items() if healthy and self.connected.is_set()}


class DeviceManager:
    """`run` follows the plugins that `register` is given."""

    def __init__(self, path: Path, boot_id: str, view: NodeView, blocking: Blocking) -> None:
        """Reads the checkpoint at `path`: the node's first status must not offer devices whose plugin is not back."""
        self._path = path
        self._boot_id = boot_id
        self._view = view
        self._blocking = blocking
        checkpoint = _read(path)
        self._resources = {name: _Resource() for name in checkpoint.resources}
        # A reboot ends all containers, may renumber the devices, and removes the CDI files that Allocate wrote.
        kept = checkpoint.allocations if checkpoint.boot_id == boot_id else ()
        self._allocations = {allocation.key: allocation for allocation in kept}
        self._saved = self._checkpoint()
        self._saving = asyncio.Lock()
        self._registered: asyncio.Queue[str] = asyncio.Queue()

    def register(self, name: str, plugin: Plugin) -> None:
        """A plugin serves this resource from now on, in place of any earlier one."""
        log.info("the device plugin for %s is registered", name)
        self._resources.setdefault(name, _Resource()).plugin = plugin
        self._registered.put_nowait(name)

    def counts(self) -> dict[str, tuple[int, int]]:
        """By resource: its capacity, and how much of it is healthy and so allocatable."""
        return {name: (len(resource.devices), len(resource.healthy())) for name, resource in self._resources.items()}

    def healthy(self) -> dict[str, set[str]]:
        """The ids of the healthy devices, by resource."""
        return {name: resource.healthy() for name, resource in self._resources.items()}

    def held_by(self, uid: str) -> list[Allocation]:
        """The devices of a pod's containers."""
        return [allocation for allocation in self._allocations.values() if allocation.pod_uid == uid]

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:

            def follow(name: str, resource: _Resource) -> None:
                if resource.follower is not None:
                    resource.follower.cancel()
                resource.seen_at = asyncio.get_running_loop().time()
                resource.follower = tasks.create_task(self._follow(name, resource), name=f"devices-{name}")

            for name, resource in self._resources.items():
                follow(name, resource)
            while True:
                name = await self._registered.get()
                follow(name, self._resources[name])
                with suppress(RetryError):
                    await self._save()

    async def _follow(self, name: str, resource: _Resource) -> None:
        loop, backoff = asyncio.get_running_loop(), Backoff(base=1.0, cap=30.0)
        while loop.time() - resource.seen_at < PLUGIN_TIMEOUT:
            problem = "ListAndWatch has ended"
            try:
                if resource.plugin is not None:
                    async for devices in resource.plugin.watch():
                        resource.devices = devices
                        resource.connected.set()
                        self._view.changed()
            except PluginError as error:
                problem = str(error)
            if resource.connected.is_set():
                log.warning("the device plugin for %s has gone: %s", name, problem)
                resource.connected.clear()
                resource.seen_at = loop.time()
                self._view.changed()
            await asyncio.sleep(backoff.next())
        resource.plugin, resource.devices = None, {}
        self._view.changed()
        # While the node offers it or a pod asks for it, forgetting it would start containers without their devices.
        while await self._is_needed(name) or resource.plugin is not None:  # noqa: ASYNC110 - nothing announces it
            await asyncio.sleep(PLUGIN_TIMEOUT)
        del self._resources[name]
        with suppress(RetryError):
            await self._save()

    async def _is_needed(self, name: str) -> bool:
        offered = quantity.whole((await self._view.node()).status.capacity.get(name))
        return bool(offered) or not self._view.synced() or any(name in resources_of(p) for p in self._view.pods())

    # --- pods

    async def wait_for_plugins(self, pod: Pod) -> None:
        """Give the plugins that a new pod needs the time to come back, if they have only just gone."""
        for resource in [self._resources[name] for name in resources_of(pod) & self._resources.keys()]:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(resource.seen_at + REGISTRATION_TIMEOUT):
                    await resource.connected.wait()

    async def admit(self, pod: Pod) -> str:
        """Allocate a new pod's devices. Returns why the pod cannot run here; empty if it can."""
        for name in sorted(resources_of(pod) & self._resources.keys()):
            try:
                await self._allocate(pod, name)
            except RetryError:
                # Its containers try again when they start.
                continue
            except UnavailableError as error:
                self._allocations = {key: each for key, each in self._allocations.items() if each.pod_uid != pod.uid}
                return f"Allocate failed due to {error}, which is unexpected"
        return ""

    async def prepare(self, pod: Pod, spec: ContainerSpec) -> ContainerDevices:
        """The devices of a container that is about to start.

        Raises:
            ActionError: when it must not start yet.
        """
        if not requests_of(spec):
            return ContainerDevices()
        self._recover()
        allocations = []
        try:
            for name in sorted(requests_of(spec).keys() & self._resources.keys()):
                await self._allocate(pod, name)
                allocation = self._allocations[pod.uid, spec.name, name]
                if allocation.edits is not None and allocation.edits.pre_start:
                    await self._plugin(name).pre_start(allocation.ids)
                allocations.append(allocation)
        except (UnavailableError, PluginError) as error:
            raise ActionError("CreateContainerConfigError", f"cannot prepare the devices: {error}") from error
        return ContainerDevices(allocations)

    async def _allocate(self, pod: Pod, name: str) -> None:
        """All containers at once and in their order, so that later ones reuse the devices of init containers."""
        async with self._resources[name].lock:
            self._recover()
            for spec in (*pod.spec.init_containers, *pod.spec.containers):
                if not (count := requests_of(spec).get(name)):
                    continue
                allocation = self._allocations.get((pod.uid, spec.name, name))
                if allocation is None or allocation.edits is None:
                    ids = allocation.ids if allocation is not None else await self._choose(pod, name, count)
                    try:
                        edits = await self._plugin(name).allocate(ids)
                    except PluginError as error:
                        raise UnavailableError(f"the device plugin for {name}: {error}") from error
                    self._allocations[pod.uid, spec.name, name] = Allocation(pod.uid, spec.name, name, ids, edits)
        await self._save()

    async def _choose(self, pod: Pod, name: str, count: int) -> tuple[str, ...]:
        plugin, healthy = self._plugin(name), self._resources[name].healthy()
        leaving = self._release(keep=pod.uid)
        allocations = [each for each in self._allocations.values() if each.resource == name]
        reused = reusable(pod, {each.container: each.ids for each in allocations if each.pod_uid == pod.uid}) & healthy
        free = healthy - {device for each in allocations for device in each.ids}
        if (available := len(reused) + len(free)) < count:
            text = f"requested number of devices unavailable for {name}. Requested: {count}, Available: {available}"
            soon = healthy & {device for each in allocations if each.pod_uid in leaving for device in each.ids}
            if available + len(soon) >= count:
                raise RetryError(f"{text}; a pod that is ending still has the others")
            raise UnavailableError(text)
        preferred: Iterable[str] = ()
        if len(reused) < count:
            try:
                preferred = await plugin.preferred(sorted(free | reused), sorted(reused), count)
            except PluginError as error:
                log.warning("choosing devices of %s without their plugin's advice: %s", name, error)
        return choose(count, reused, free, list(preferred))

    def _plugin(self, name: str) -> Plugin:
        resource = self._resources[name]
        if resource.plugin is None or not resource.connected.is_set():
            raise UnavailableError(f"the device plugin for {name} is not registered; check its pod on this node")
        return resource.plugin

    def _recover(self) -> None:
        """What running containers have is taken, whatever the checkpoint said."""
        running = (c for pod in self._view.runtime().values() for c in pod.containers if is_live(c))
        for allocation in (each for container in running for each in allocations_of(container)):
            self._allocations.setdefault(allocation.key, allocation)
            if allocation.resource not in self._resources:
                self._resources[allocation.resource] = _Resource()
                self._registered.put_nowait(allocation.resource)

    def _release(self, keep: str) -> set[str]:
        """Drop the allocations of pods that have ended. Returns the uids of those that are still ending."""
        if not self._view.synced():
            return set()
        staying = {keep, *(pod.uid for pod in self._view.pods())}
        # A ready sandbox counts, because a start in it may be under way.
        running = {
            uid
            for uid, pod in self._view.runtime().items()
            if any(map(is_live, pod.containers)) or any(sandbox.ready for sandbox in pod.sandboxes)
        }
        holders = staying | running
        self._allocations = {key: each for key, each in self._allocations.items() if each.pod_uid in holders}
        return running - staying

    # --- the checkpoint

    def _checkpoint(self) -> Checkpoint:
        return Checkpoint(self._boot_id, tuple(sorted(self._resources)), tuple(self._allocations.values()))

    async def _save(self) -> None:
        async with self._saving:
            checkpoint = self._checkpoint()
            if checkpoint == self._saved:
                return
            write = asyncio.ensure_future(
                self._blocking(lambda: atomic_file.write(self._path, msgspec.json.encode(checkpoint)))
            )
            try:
                await asyncio.shield(write)
            except asyncio.CancelledError:
                # The thread goes on, and must not overwrite a later checkpoint.
                with suppress(OSError):
                    await write
                raise
            except OSError as error:
                log.warning("cannot write %s: %s", self._path, error)
                raise RetryError(f"cannot write {self._path}: {error}") from error
            self._saved = checkpoint


def _read(path: Path) -> Checkpoint:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Checkpoint)
    except FileNotFoundError:
        return Checkpoint()
    except (OSError, msgspec.DecodeError) as error:
        log.warning("cannot read %s (%s); the labels of running containers tell which devices are taken", path, error)
        return Checkpoint()
