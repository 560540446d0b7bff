"""Writes the pods' status and, when a pod has ended, deletes its object.

Only the newest status of a pod is ever sent; what could not be sent is tried again. Every write names the pod's uid, so
that a namesake is never meant.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Pod
from kybern.api.types.base import decode
from kybern.client.interface import Client, WriteOptions
from kybern.client.queue import WorkQueue
from kybern.findings import Finding, Next, Ref
from kybern.formatting import sentence
from kybern.problems import problems
from node.agent.status.pod import KUBELET_CONDITIONS

log = logging.getLogger(__name__)

_WORKERS = 8
# Seconds for which a status that the next step will replace is held back. Every write is work for all masters.
_COALESCE_DELAY = 1.0
# The same while pods queue for their start, which those writes would slow down, and for a deleted pod without news.
_LONG_COALESCE_DELAY = 30.0
# While pods queue, statuses go out together at this interval: they share disk writes in the store, and their owners
# update their own status once per batch.
_BATCH_INTERVAL = 1.0
_OPTIONS = WriteOptions(field_manager="kybern-node")


@dataclass
class _Entry:
    pod: Pod
    status: dict[str, Any] | None
    written: dict[str, Any] | None = None
    # The pod as our last write left it; a later change of the status came from someone else, or from a restore.
    written_as: Pod | None = None
    # A write has begun and has not been confirmed, so the API may have another status than `written`.
    in_doubt: bool = False
    delete: bool = False

    def update_pod(self, pod: Pod) -> None:
        if pod.uid == self.pod.uid and pod.revision >= self.pod.revision:
            self.pod = pod


class StatusManager:
    """`set` and `finish` return at once; `run` sends."""

    def __init__(
        self, client: Client, on_gone: Callable[[str], None] | None = None, busy: Callable[[], bool] = lambda: False
    ) -> None:
        self._busy = busy
        self._client = client
        self._entries: dict[str, _Entry] = {}
        self._queue: WorkQueue[str] = WorkQueue(base=0.2, cap=10.0)
        self._on_gone = on_gone
        self._batch: set[str] = set()

    def set(self, pod: Pod, status: dict[str, Any], *, passing: bool = False) -> None:
        """The pod's status is this now. `pod` is the object as the API has it; `passing`: another follows shortly."""
        entry = self._entries.setdefault(pod.uid, _Entry(pod, status))
        entry.update_pod(pod)
        entry.status = status
        if not _must_write(entry):
            return
        no_news = _is_being_created(status) or _only_observes(status, entry.written)
        if passing or no_news:
            can_wait = self._busy() or (pod.deleting and no_news)
            self._queue.add_after(pod.uid, _LONG_COALESCE_DELAY if can_wait else _COALESCE_DELAY)
        elif self._busy():
            self._batch.add(pod.uid)
            self._queue.add_after(pod.uid, _BATCH_INTERVAL - asyncio.get_running_loop().time() % _BATCH_INTERVAL)
        else:
            for uid in (*sorted(self._batch), pod.uid):
                self._queue.add(uid)
            self._batch.clear()

    def finish(self, pod: Pod) -> None:
        """The pod holds nothing on the node any more: send the last status, then delete the object."""
        entry = self._entries.setdefault(pod.uid, _Entry(pod, None))
        entry.update_pod(pod)
        entry.delete = True
        self._queue.add(pod.uid)

    def is_deleting(self) -> bool:
        """Whether the object of a finished pod has yet to be deleted."""
        return any(entry.delete for entry in self._entries.values())

    def forget(self, uid: str) -> None:
        """The object is gone, or the store has gone back and what was written may be lost."""
        self._entries.pop(uid, None)
        self._queue.forget(uid)

    async def run(self) -> None:
        """Send until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for number in range(_WORKERS):
                    tasks.create_task(self._work(), name=f"pod-status-{number}")
        finally:
            self._queue.close()

    async def _work(self) -> None:
        while True:
            uid = await self._queue.get()
            self._batch.discard(uid)
            try:
                await self._send(uid)
            except StatusError as error:
                if error.reason == Reason.NOT_FOUND:
                    self._gone(uid)
                else:
                    wait = self._queue.retry(uid)
                    log.info("status of pod %s: %s; trying again in %.1f s", uid, error, wait)
                    if not error.transient and error.reason != Reason.CONFLICT and uid in self._entries:
                        _report_refusal(self._entries[uid].pod, error)
            except Exception:
                wait = self._queue.retry(uid)
                log.exception("status of pod %s could not be written; trying again in %.1f s", uid, wait)
            else:
                self._queue.forget(uid)
            finally:
                self._queue.done(uid)

    async def _send(self, uid: str) -> None:
        entry = self._entries.get(uid)
        if entry is None:
            return
        if entry.status is not None and _must_write(entry):
            await self._patch(entry, entry.status)
        if entry.delete:
            await self._delete(entry)

    async def _patch(self, entry: _Entry, status: dict[str, Any]) -> None:
        """The list of conditions is shared with others, so it is written only over the version that was read."""
        cleared = _cleared(None if entry.in_doubt or _is_overwritten(entry) else entry.written)
        entry.in_doubt = True
        if all(c.type in KUBELET_CONDITIONS for c in entry.pod.status.conditions):
            try:
                await self._write(entry, status, cleared, entry.pod, [])
            except StatusError as error:
                if error.reason != Reason.CONFLICT:
                    raise
            else:
                return
        document = await self._client.get(resources.PODS, entry.pod.name, entry.pod.namespace)
        pod = decode(document, Pod)
        if pod.uid != entry.pod.uid:
            self._gone(entry.pod.uid)
            return
        ours = {*KUBELET_CONDITIONS, *(c["type"] for c in status["conditions"])}
        conditions = msgspec.json.decode(document).get("status", {}).get("conditions", ())
        await self._write(entry, status, cleared, pod, [c for c in conditions if c["type"] not in ours])

    async def _write(
        self, entry: _Entry, status: dict[str, Any], cleared: dict[str, None], pod: Pod, foreign: list[dict[str, Any]]
    ) -> None:
        body = {**cleared, **status, "conditions": [*foreign, *status["conditions"]]}
        patch = {"metadata": {"uid": pod.uid, "resourceVersion": pod.metadata.resource_version}, "status": body}
        response = await self._client.patch(
            resources.PODS, pod.name, patch, pod.namespace, subresource="status", options=_OPTIONS
        )
        fresh = decode(response, Pod)
        entry.written, entry.written_as, entry.in_doubt = status, fresh, False
        entry.update_pod(fresh)

    async def _delete(self, entry: _Entry) -> None:
        pod = entry.pod
        try:
            await self._client.delete(
                resources.PODS, pod.name, pod.namespace, uid=pod.uid, grace_seconds=0, options=_OPTIONS
            )
        except StatusError as error:
            # A namesake has taken the place: the pod itself is gone.
            if error.reason != Reason.CONFLICT:
                raise
        self._gone(pod.uid)

    def _gone(self, uid: str) -> None:
        self._entries.pop(uid, None)
        if self._on_gone is not None:
            self._on_gone(uid)


def _report_refusal(pod: Pod, error: StatusError) -> None:
    cause = f"What the API shows of pod {pod.name} is out of date: it refuses the node's word: {sentence(str(error))}."
    step = Next("See what may refuse it", "kubectl get validatingwebhookconfigurations,validatingadmissionpolicies")
    # Retries come within ten seconds.
    problems().report(
        Finding(reasons.POD_STATUS_REFUSED, cause, step, Ref("Pod", pod.name, pod.namespace)), after=25, ttl=15
    )


def _only_observes(status: dict[str, Any], written: dict[str, Any] | None) -> bool:
    """Whether a status says nothing new but that a new spec was seen.

    Its effect follows shortly, and whoever changed the spec often writes again at once, with a precondition.
    """

    def plain(document: dict[str, Any]) -> dict[str, Any]:
        conditions = [{**condition, "observedGeneration": 0} for condition in document.get("conditions", ())]
        return {**document, "observedGeneration": 0, "conditions": conditions}

    return written is not None and status != written and plain(status) == plain(written)


def _is_being_created(status: dict[str, Any]) -> bool:
    """Whether a status says nothing but that no container has started yet."""
    plain = [{"waiting": {"reason": reason}} for reason in ("ContainerCreating", "PodInitializing")]
    entries = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    return status["phase"] == "Pending" and all(entry["state"] in plain for entry in entries)


def _must_write(entry: _Entry) -> bool:
    if entry.status is None:
        return False
    return entry.in_doubt or entry.status != entry.written or _is_overwritten(entry)


def _is_overwritten(entry: _Entry) -> bool:
    """Whether the API has lost something of our last write."""
    if entry.written is None or entry.written_as is None or entry.pod.revision <= entry.written_as.revision:
        return False
    if _runtime_state(entry.pod) != _runtime_state(entry.written_as):
        return True
    # While this node was cut off, others may have said in its place that the pod is not ready.
    ours = {c["type"]: c["status"] for c in entry.written["conditions"]}
    reported = {c.type: c.status for c in entry.pod.status.conditions}
    return any(reported.get(kind) != value for kind, value in ours.items())


def _runtime_state(pod: Pod) -> tuple[object, ...]:
    """What only the node can know."""
    status = pod.status
    containers = (status.init_container_statuses, status.container_statuses, status.ephemeral_container_statuses)
    return status.phase, status.host_ip, status.pod_ips, containers


def _cleared(written: dict[str, Any] | None) -> dict[str, None]:
    """A merge patch removes a field only if it is set to null."""
    optional = ("reason", "message", "podIP", "podIPs")
    return dict.fromkeys(optional) if written is None else {name: None for name in optional if name in written}
