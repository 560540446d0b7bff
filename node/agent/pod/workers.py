"""The workers of all pods of the node: those that the API binds to it, and those that are left over."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial

from kybern import reasons
from kybern.api.types import ObjectMeta, Pod
from kybern.backoff import Backoff
from kybern.client.informer import Informer
from kybern.findings import Finding
from kybern.formatting import sentence
from kybern.key import Key
from kybern.problems import FindingSet, problems
from kybern.tasks import supervise
from node.agent.context import NodeContext
from node.agent.pod.worker import PodWorker
from node.agent.runtime_health import TRIAL
from node.agent.state.model import MAX_GRACE_SECONDS, SHUT_DOWN, SYSTEM_CRITICAL_PRIORITY, Eviction
from node.agent.staticpods.file_source import INTERVAL as STATIC_INTERVAL
from node.agent.staticpods.file_source import StaticPodSource
from node.agent.staticpods.mirror_pods import is_mirror
from node.agent.views import replaced
from node.findings import see_log, warning
from node.runtime.interface import PodIdentity

log = logging.getLogger(__name__)

# How often is looked for what belongs to no pod.
HOUSEKEEPING_INTERVAL = 30.0


@dataclass
class _WorkerEntry:
    worker: PodWorker
    key: Key
    gone: bool
    # A namesake waits for it. It outlives a worker that crashes.
    released: asyncio.Event
    static: bool = False
    task: asyncio.Task[None] | None = None


class PodWorkers:
    """Starts and ends workers as the informer and the runtime say."""

    def __init__(
        self,
        node: NodeContext,
        pods: Informer[Pod],
        static: StaticPodSource | None = None,
        static_context: NodeContext | None = None,
    ) -> None:
        """`static`: pods from files, which run in `static_context`: their status goes to their mirror pods."""
        self._static = static
        self._static_context = static_context or node
        # A file may have been read while it was being written.
        self._static_findings = FindingSet(after=1.5 * STATIC_INTERVAL)
        self._node = node
        self._pods = pods
        self._members: dict[str, _WorkerEntry] = {}
        self._group: asyncio.TaskGroup | None = None
        self._housekeeping_requested = asyncio.Event()
        # Uids of the deleted pods whose directories are being removed.
        self._removing: set[str] = set()
        # Set once every pod of the API has its worker.
        self.started = asyncio.Event()

    def __len__(self) -> int:
        return len(self._members)

    def __iter__(self) -> Iterator[PodWorker]:
        return (entry.worker for entry in self._members.values())

    async def run(self) -> None:
        """Work until cancelled; containers keep running."""
        self._node.pleg.on_change(self._runtime_changed)
        async with asyncio.TaskGroup() as group:
            self._group = group
            if self._static is not None:
                # Static pods do not wait for the API, only for the runtime's state.
                await self._node.pleg.fresh()
                await self._sync_static(self._static)
                follow = partial(self._follow_static, self._static)
                group.create_task(supervise("static pods", follow), name="static-pods")
            # Before the pods' workers: what a namesake left must end before its successor starts.
            await self._pods.synced()
            await self._node.pleg.fresh()
            self._adopt_orphans()
            self._pods.on_change(self._pod_changed)
            self.started.set()
            # On its own: a crash that ended the task group would end every pod's worker.
            await supervise("sweep", self._housekeeping_loop)

    def evict(self, pod: Pod, eviction: Eviction) -> None:
        """End a pod for the node's sake; its object stays, with the reason."""
        entry = self._members.get(pod.uid)
        if entry is not None:
            entry.worker.evict(eviction)

    def is_cleaned_up(self, pod: Pod) -> bool:
        """Whether a pod has finished and has given back all that it will."""
        entry = self._members.get(pod.uid)
        return entry is None or entry.worker.cleaned_up

    def close(self, *, critical: bool, seconds: float) -> set[str]:
        """The host goes down: stop the pods that are critical, or all others; returns their uids."""
        chosen = {
            u: m.worker
            for u, m in self._members.items()
            if (m.worker.pod.spec.priority >= SYSTEM_CRITICAL_PRIORITY) is critical
        }
        for worker in chosen.values():
            if worker.pod.spec.restart_policy == "Always":
                worker.close(seconds)
            else:
                # Its controller must see that it was interrupted.
                text = "Pod was terminated in response to imminent node shutdown."
                grace = min(seconds, worker.pod.spec.termination_grace_period_seconds)
                worker.evict(Eviction(SHUT_DOWN, text, grace))
        return set(chosen)

    # --- changes

    def _pod_changed(self, old: Pod | None, new: Pod | None) -> None:
        went_back = old is not None and new is not None and new.revision <= old.revision
        if went_back and new is not None:
            self._node.statuses.forget(new.uid)
        if is_mirror(new or old):
            # It says what runs here already.
            return
        if old is not None and (new is None or new.uid != old.uid):
            self._object_gone(old.uid)
        if new is not None:
            entry = self._members.get(new.uid)
            if entry is None:
                self._add(new, gone=False)
            elif entry.gone or (entry.worker.pod.deleting and not new.deleting):
                self._start_over(entry, new)
            else:
                entry.worker.update(new)
                if went_back:
                    entry.worker.repeat_release()

    def _start_over(self, entry: _WorkerEntry, pod: Pod) -> None:
        """A restore has undone the pod's deletion: a new worker goes on from what is left, as after a restart."""
        log.info("pod %s exists again", pod.key)
        self._remove(pod.uid)
        if entry.task is not None:
            entry.task.cancel()
        self._add(pod, gone=False, predecessor=entry)

    def _object_gone(self, uid: str) -> None:
        entry = self._members.get(uid)
        if entry is None:
            return
        entry.gone = True
        entry.worker.object_gone()
        if entry.worker.ended.is_set():
            self._remove(uid)

    def _runtime_changed(self, uid: str) -> None:
        entry = self._members.get(uid)
        if entry is not None and not entry.worker.ended.is_set():
            entry.worker.wake()
        else:
            self._housekeeping_requested.set()

    def _add(
        self, pod: Pod, *, gone: bool, node: NodeContext | None = None, predecessor: _WorkerEntry | None = None
    ) -> None:
        assert self._group is not None  # noqa: S101 - only called while running
        released = asyncio.Event()
        worker = PodWorker(node or self._node, pod, gone=gone, on_released=released.set)
        entry = _WorkerEntry(worker, pod.key, gone, released, static=node is not None)
        self._members[pod.uid] = entry
        entry.task = self._group.create_task(self._work(pod.uid, entry, predecessor), name=f"pod-{pod.key}")

    def _remove(self, uid: str) -> None:
        self._members.pop(uid, None)
        self._node.statuses.forget(uid)

    async def _work(self, uid: str, entry: _WorkerEntry, predecessor: _WorkerEntry | None) -> None:
        if predecessor is not None and predecessor.task is not None:
            try:
                await asyncio.wait([predecessor.task])
            finally:
                # A namesake may be waiting for it.
                predecessor.released.set()
        backoff = Backoff(base=1.0, cap=60.0)
        for other in [m for u, m in self._members.items() if m.key == entry.key and u != uid]:
            # A namesake that is on its way out: two pods of one name never run at the same time. A pod that is gone
            # itself starts nothing, and two of those would wait for each other.
            if other.gone and not entry.gone:
                await other.released.wait()
        while True:
            try:
                await entry.worker.run()
                break
            except Exception:
                wait = backoff.next()
                log.exception("the worker of pod %s failed; starting it again in %.1f s", entry.key, wait)
                if backoff.failures > 1:
                    cause = f"The agent does not look after pod {entry.key}, because its code for that keeps crashing."
                    problems().report(
                        Finding(reasons.POD_WORKER_CRASHING, cause, see_log()), ttl=wait + HOUSEKEEPING_INTERVAL
                    )
                await asyncio.sleep(wait)
                pod = entry.worker.pod
                node = self._static_context if entry.static else self._node
                entry.worker = PodWorker(
                    node, pod, gone=entry.gone and not entry.static, on_released=entry.released.set
                )
        if entry.gone:
            self._remove(uid)

    # --- pods from files

    async def _follow_static(self, static: StaticPodSource) -> None:
        while True:
            await asyncio.sleep(STATIC_INTERVAL)
            await self._sync_static(static)

    async def _sync_static(self, static: StaticPodSource) -> None:
        static_pods = await self._node.blocking(static.read)
        self._static_findings.replace(static.findings())
        for uid, pod in static_pods.items():
            if uid not in self._members:
                self._add(pod, gone=False, node=self._static_context)
        for uid, entry in self._members.items():
            if entry.static and uid not in static_pods and not entry.gone:
                entry.gone = True
                entry.worker.update(_deleted(entry.worker.pod, self._node.clock.now()))

    # --- orphans

    async def _housekeeping_loop(self) -> None:
        while True:
            try:
                async with asyncio.timeout(HOUSEKEEPING_INTERVAL):
                    await self._housekeeping_requested.wait()
            except TimeoutError:
                pass
            self._housekeeping_requested.clear()
            self._adopt_orphans()
            await self._remove_orphaned_directories()

    def _bound_uids(self) -> set[str]:
        """The pods that the API has for this node. One that this agent cannot decode has not been deleted."""
        return {pod.uid for pod in (*self._pods.all(), *self._pods.undecodable.values())}

    def _adopt_orphans(self) -> None:
        """Give a worker to everything in the runtime that has none; only called once the API's pods are known."""
        bound_uids = self._bound_uids()
        for uid, runtime_pod in self._node.pleg.pods().items():
            entry = self._members.get(uid)
            if entry is None and uid not in bound_uids and uid != TRIAL.uid:
                identity = runtime_pod.sandboxes[0].pod if runtime_pod.sandboxes else runtime_pod.containers[0].pod
                log.info("pod %s (%s) no longer exists; removing its containers", identity.name, uid)
                self._add(_orphan_pod(identity), gone=True)
            elif entry is not None and entry.worker.ended.is_set():
                # A cancelled call still created something.
                self._add(entry.worker.pod, gone=entry.gone)

    async def _remove_orphaned_directories(self) -> None:
        assert self._group is not None  # noqa: S101 - only called while running
        try:
            left = await self._node.volumes.known() - self._members.keys() - self._bound_uids()
        except OSError as error:
            log.warning("cannot list the directories of pods: %s", error)
            return
        # Each by itself: one that is huge, or whose driver is gone, must not hold up the others or the next sweep.
        for uid in left - self._node.pleg.pods().keys() - self._removing:
            self._removing.add(uid)
            self._group.create_task(self._remove_directory(uid), name=f"remove-{uid}")

    async def _remove_directory(self, uid: str) -> None:
        try:
            if uid not in self._members:
                await self._node.volumes.tear_down(uid)
        except Exception as error:
            log.warning("cannot remove the directory of the deleted pod %s: %s", uid, error)
            cause = f"The node cannot remove the files of a deleted pod: {sentence(str(error))}."
            finding = warning(reasons.POD_FILES_NOT_REMOVED, cause, see_log())
            problems().report(finding, after=2 * HOUSEKEEPING_INTERVAL, ttl=1.5 * HOUSEKEEPING_INTERVAL)
        finally:
            self._removing.discard(uid)


def _deleted(pod: Pod, now: datetime) -> Pod:
    """A pod whose file is gone: it ends as one that was deleted does."""
    grace = max(0, min(pod.spec.termination_grace_period_seconds, MAX_GRACE_SECONDS))
    until = now + timedelta(seconds=grace)
    return replaced(pod, metadata=replaced(pod.metadata, deletion_timestamp=until, deletion_grace_period_seconds=grace))


def _orphan_pod(identity: PodIdentity) -> Pod:
    """A pod of which nothing but its labels in the runtime is known."""
    meta = ObjectMeta(name=identity.name, namespace=identity.namespace, uid=identity.uid)
    return replaced(Pod(), api_version="v1", kind="Pod", metadata=meta)
