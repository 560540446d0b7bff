"""Follows the cluster: brings changes of nodes, pods, volumes, budgets and gangs into the snapshot and the queue."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from kybern.api import resources
from kybern.api.selectors import Selector
from kybern.api.types import Node, Object, Pod
from kybern.client import kinds
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informer
from kybern.client.kinds import Kind
from kybern.key import Key
from master.scheduler import pods
from master.scheduler.extender import Extenders
from master.scheduler.gangs import Gangs
from master.scheduler.nominator import Nominator
from master.scheduler.plugins.base import Change, What
from master.scheduler.plugins.preemption import Budgets
from master.scheduler.pods import PodInfo
from master.scheduler.profile import Profile
from master.scheduler.queue import SchedulingQueue
from master.scheduler.snapshot import Snapshot
from master.scheduler.status import PodStatusUpdater
from master.scheduler.volumes import JsonObject, StorageCapacity, StorageClass

log = logging.getLogger(__name__)

# Seconds to wait for kinds that an API server may not have.
SYNC_TIMEOUT = 10.0


class SchedulerState(Protocol):
    """The parts of the scheduler that the handlers keep up to date."""

    snapshot: Snapshot
    queue: SchedulingQueue
    profiles: dict[str, Profile]
    assumed: set[str]
    gangs: Gangs
    nominations: Nominator
    extenders: Extenders
    status_updater: PodStatusUpdater


class EventHandlers:
    """Listens for changes until `close` is called."""

    def __init__(self, context: ControllerContext, scheduler: SchedulerState, budgets: Budgets) -> None:
        self._scheduler = scheduler
        self._snapshot = scheduler.snapshot
        self._volumes = scheduler.snapshot.volumes
        self._queue = scheduler.queue
        self._budgets = budgets
        self._namespaces = context.informers.of(kinds.NAMESPACES)
        self._nodes = context.informers.of(kinds.NODES)
        self._pods = context.informers.of(kinds.PODS)
        self._informers: list[Informer[Any]] = [self._namespaces, self._nodes, self._pods]
        self._endings: list[Callable[[], None]] = []
        # Pods whose affinity selects namespaces by label, by uid.
        self._selecting: dict[str, Key] = {}
        # Pods come last, because handling them needs the other kinds.
        self._follow(context, "v1", "PersistentVolume", JsonObject, self._on_volume)
        self._follow(context, "v1", "PersistentVolumeClaim", JsonObject, self._on_claim)
        self._follow(context, "storage.k8s.io/v1", "StorageClass", StorageClass, self._on_class)
        self._follow(context, "storage.k8s.io/v1", "CSINode", JsonObject, self._on_limits)
        self._follow(context, "storage.k8s.io/v1", "VolumeAttachment", JsonObject, self._on_attachment)
        self._follow(context, "storage.k8s.io/v1", "CSIDriver", JsonObject, self._on_driver)
        self._follow(context, "storage.k8s.io/v1", "CSIStorageCapacity", StorageCapacity, self._on_capacity)
        self._follow(context, "policy/v1", "PodDisruptionBudget", JsonObject, self._on_budget)
        self._follow(context, "scheduling.k8s.io/v1beta1", "PodGroup", JsonObject, self._on_group)
        self._endings.append(self._namespaces.on_change(self._on_namespace))
        self._endings += [self._nodes.on_change(self._on_node), self._pods.on_change(self._on_pod)]

    def _follow(
        self, context: ControllerContext, version: str, kind: str, view: type[Any], handler: Callable[[Any, Any], None]
    ) -> None:
        """Follow a kind that a cluster may have."""
        resource = resources.built_in().by_kind(version, kind)
        if resource is not None:
            informer: Informer[Any] = context.informers.of(Kind(resource, view))
            self._informers.append(informer)
            self._endings.append(informer.on_change(handler))

    def close(self) -> None:
        """Stop listening."""
        for end in self._endings:
            end()
        self._endings.clear()

    async def synced(self) -> None:
        """Wait until the caches are filled."""
        for informer in (self._namespaces, self._nodes, self._pods):
            await informer.synced()
        # An older API server lacks some of the other kinds; pods without volumes must not wait for them.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SYNC_TIMEOUT):
                for informer in self._informers:
                    await informer.synced()

    def pod(self, key: Key) -> Pod | None:
        """The pod as the cache has it."""
        return self._pods.get(key)

    # --- nodes

    def _on_node(self, old: Node | None, new: Node | None) -> None:
        if new is None:
            if old is not None:
                self._snapshot.remove_node(old.name)
            return
        try:
            if self._snapshot.set_node(new):
                self._queue.changed(Change(What.NODE, at=new.name))
        except ValueError as error:
            log.warning("%s takes no pods, its status cannot be read: %s", new.name, error)
            self._snapshot.remove_node(new.name)

    # --- pods

    def _on_pod(self, old: Pod | None, new: Pod | None) -> None:
        if old is not None and (new is None or new.uid != old.uid):
            self._gone(old)
        if new is None:
            return
        if new.finished:
            self._gone(new)
        elif new.spec.node_name:
            self._placed(new)
        elif new.spec.scheduler_name in self._scheduler.profiles and not new.deleting:
            self._unplaced(old, new)
        else:
            self._gone(new)

    def _gone(self, pod: Pod) -> None:
        info, at = self._snapshot.pod(pod.uid), self._snapshot.node_of(pod.uid) or ""
        self._queue.remove(pod.uid)
        self._selecting.pop(pod.uid, None)
        self._scheduler.status_updater.forget(pod.uid)
        self._scheduler.extenders.forget(pod.uid)
        self._scheduler.assumed.discard(pod.uid)
        self._scheduler.nominations.drop(pod.uid)
        if pod.spec.scheduling_group is not None:
            self._scheduler.gangs.gone(pod.uid, (pod.namespace, pod.spec.scheduling_group.pod_group_name))
        self._snapshot.remove(pod.uid)
        self._volumes.forget(pod.uid)
        if info is not None:
            self._queue.changed(Change(What.GONE, info, at))

    def _placed(self, new: Pod) -> None:
        self._queue.remove(new.uid)
        assumed = new.uid in self._scheduler.assumed
        self._scheduler.assumed.discard(new.uid)
        self._volumes.forget(new.uid)
        self._scheduler.nominations.drop(new.uid)
        already_placed = self._snapshot.node_of(new.uid) == new.spec.node_name
        before = self._snapshot.pod(new.uid)
        if already_placed and before is not None and pods.facts(before.pod) == pods.facts(new):
            return
        if (info := self._compile(new)) is None:
            return
        self._snapshot.place(info, new.spec.node_name)
        self._scheduler.gangs.placed(info)
        if new.deleting:
            self._queue.changed(Change(What.GONE, info, new.spec.node_name))
        elif not assumed:
            if already_placed and before is not None:
                # Its earlier labels or requests may be what kept another pod out.
                self._queue.changed(Change(What.GONE, before, new.spec.node_name))
            self._queue.changed(Change(What.PLACED, info, new.spec.node_name))

    def _unplaced(self, old: Pod | None, new: Pod) -> None:
        if new.uid in self._scheduler.assumed:
            return
        if old is not None and new.uid in self._queue and pods.facts(old) == pods.facts(new):
            return
        if (info := self._compile(new)) is None:
            return
        profile = self._scheduler.profiles[new.spec.scheduler_name]
        held = next((h for p in profile.pre_enqueues if (h := p.hold(info)) is not None), None)
        if held is not None:
            self._queue.remove(new.uid)
            self._scheduler.status_updater.update(new, *held)
            return
        self._scheduler.gangs.waits(info)
        nominated = new.status.nominated_node_name
        if nominated and new.uid not in self._scheduler.nominations and new.uid not in self._queue:
            # An earlier leader cleared a node for it.
            self._scheduler.nominations.add(info, nominated)
        self._queue.add(info)
        if info.group:
            self._queue.changed(Change(What.OTHER, info))

    def _compile(self, pod: Pod) -> PodInfo | None:
        try:
            return pods.compile_pod(pod, partial(self._namespaces_of, pod))
        except ValueError as error:
            # Validation rejects such pods; one that got in anyway must not block the others.
            log.warning("%s cannot be scheduled: %s", pod.key, error)
            return None

    def _on_namespace(self, old: Object | None, new: Object | None) -> None:
        """Namespace selectors are resolved when a pod is compiled, so those pods are compiled again."""
        if new is None or (old is not None and old.metadata.labels == new.metadata.labels):
            return
        for pod in filter(None, map(self._pods.get, list(self._selecting.values()))):
            if not pod.spec.node_name:
                self._unplaced(None, pod)
            elif (info := self._compile(pod)) is not None:
                self._snapshot.place(info, pod.spec.node_name)
                self._queue.changed(Change(What.NODE, at=pod.spec.node_name))

    def _namespaces_of(self, pod: Pod, selector: Selector) -> frozenset[str]:
        self._selecting[pod.uid] = pod.key
        return frozenset(n.name for n in self._namespaces.all() if selector.matches(n.metadata.labels))

    # --- what pods need beside nodes

    def _keep(self, table: dict[Any, Any], key: object, new: Object | None) -> None:
        if new is None:
            table.pop(key, None)
        else:
            table[key] = new
        self._volumes.version += 1
        self._queue.changed(Change(What.VOLUME))

    def _on_volume(self, old: JsonObject | None, new: JsonObject | None) -> None:
        if (either := new or old) is not None:
            self._keep(self._volumes.volumes, either.name, new)

    def _on_claim(self, old: JsonObject | None, new: JsonObject | None) -> None:
        if (either := new or old) is not None:
            self._keep(self._volumes.claims, (either.namespace, either.name), new)

    def _on_class(self, old: StorageClass | None, new: StorageClass | None) -> None:
        if (either := new or old) is not None:
            self._keep(self._volumes.classes, either.name, new)

    def _on_driver(self, old: JsonObject | None, new: JsonObject | None) -> None:
        if (either := new or old) is not None:
            self._keep(self._volumes.drivers, either.name, new)

    def _on_capacity(self, old: StorageCapacity | None, new: StorageCapacity | None) -> None:
        if (either := new or old) is not None:
            self._keep(self._volumes.capacities, (either.namespace, either.name), new)

    def _on_attachment(self, old: JsonObject | None, new: JsonObject | None) -> None:
        attachments = self._volumes.attachments
        if old is not None:
            node = old.spec.get("nodeName", "")
            attachments.get(node, {}).pop(old.name, None)
            if not attachments.get(node):
                attachments.pop(node, None)
        if new is None:
            self._queue.changed(Change(What.VOLUME))
        elif volume := (new.spec.get("source") or {}).get("persistentVolumeName"):
            attachments.setdefault(new.spec.get("nodeName", ""), {})[new.name] = new.spec.get("attacher", ""), volume

    def _on_limits(self, old: JsonObject | None, new: JsonObject | None) -> None:
        if new is None:
            if old is not None:
                self._volumes.limits.pop(old.name, None)
            return
        drivers = new.spec.get("drivers") or ()
        counts = {d["name"]: (d.get("allocatable") or {}).get("count") for d in drivers}
        self._volumes.limits[new.name] = {name: int(count) for name, count in counts.items() if count is not None}
        self._queue.changed(Change(What.VOLUME))

    def _on_budget(self, old: JsonObject | None, new: JsonObject | None) -> None:
        try:
            self._budgets.follow(old, new)
        except ValueError as error:
            log.warning("a disruption budget protects nothing from preemption: %s", error)

    def _on_group(self, old: JsonObject | None, new: JsonObject | None) -> None:
        self._scheduler.gangs.follow(old, new)
        self._queue.changed(Change(What.OTHER))
