"""Scales a Deployment or a StatefulSet to 0 once all of its pods have finished, and notes their exit code on it.

Kubernetes has no counterpart. `kybern.api.records.compose.finished_pods` says which pods may finish, and why.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from kybern.api import resources, selectors
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.records.compose import finished_pods
from kybern.api.records.compose.restart_requests import RESTARTED
from kybern.api.types import Deployment, Pod
from kybern.api.types.pods import StateTerminated
from kybern.api.types.workloads import StatefulSet
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.interface import WriteOptions
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.util import indices

# An apply takes the number of replicas back from this manager without a conflict.
_AS_A_STOP = WriteOptions(field_manager=finished_pods.STOPPER)


def plan(workload: Deployment | StatefulSet, pods: Sequence[Pod]) -> dict[str, Any] | None:
    """Return the patch that a workload with these pods needs, if any. Pure."""
    replicas, status = workload.spec.replicas, workload.status
    if not replicas:
        return None
    # The version makes the patch fail if a command has changed the workload meanwhile.
    metadata: dict[str, Any] = {"resourceVersion": workload.metadata.resource_version}
    if finished_pods.ENDING in workload.metadata.annotations:
        # It was started again. A later stop must not look like its earlier end.
        return {"metadata": metadata | {"annotations": {finished_pods.ENDING: None}}}
    # During an update, the pods that have finished may be those of the earlier template.
    is_updated = status.observed_generation >= workload.metadata.generation and status.updated_replicas == replicas
    present = [pod for pod in pods if not pod.deleting and not pod.finished]
    if (
        not is_updated
        or len(present) != replicas
        or any(pod.status.reason != finished_pods.FINISHED for pod in present)
    ):
        return None
    if (ending := ending_of(present)) is None:
        return None
    annotations = {finished_pods.STOPPED: str(replicas), finished_pods.ENDING: msgspec.json.encode(ending).decode()}
    return {"metadata": metadata | {"annotations": annotations}, "spec": {"replicas": 0}}


def ending_of(pods: Iterable[Pod]) -> finished_pods.Ending | None:
    """Return how the containers of finished pods have ended, or None if their statuses do not tell."""
    statuses = [each for pod in pods for each in pod.status.container_statuses]
    ends = [each.state.terminated for each in statuses if each.state.terminated]
    earlier = [each.last_state.terminated for each in statuses if each.last_state.terminated]
    if not (moments := [each.finished_at for each in ends if each.finished_at]):
        return None
    out_of_memory = any(each.reason == "OOMKilled" and each.exit_code for each in ends)
    return finished_pods.Ending(max(moments), _highest_code(ends), _highest_code(earlier), out_of_memory)


def _highest_code(ends: Iterable[StateTerminated]) -> int:
    return max((abs(each.exit_code) for each in ends if each.reason != RESTARTED), default=0)


class FinishedWorkloadController(Controller):
    """One key is the name of a Deployment, a StatefulSet, or both."""

    name = "finished-workload-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._deployments = self.watch(kinds.DEPLOYMENTS, _if_it_may_finish)
        self._stateful_sets = self.watch(Kind(STATEFUL_SETS, StatefulSet), _if_it_may_finish)
        self._replica_sets = self.read(kinds.REPLICA_SETS)
        self._pods = self.watch(kinds.PODS, self._workload_of)
        indices.by_label(self._pods)

    def _workload_of(self, pod: Pod) -> Iterable[Key]:
        owner = pod.controller if pod.status.reason == finished_pods.FINISHED else None
        if owner is not None and owner.kind == "ReplicaSet":
            replica_set = self._replica_sets.get(Key(pod.namespace, owner.name))
            owner = replica_set.controller if replica_set is not None else None
        return () if owner is None else (Key(pod.namespace, owner.name),)

    async def reconcile(self, key: Key) -> float | None:
        """Stop the workload if it has finished."""
        found = ((resources.DEPLOYMENTS, self._deployments.get(key)), (STATEFUL_SETS, self._stateful_sets.get(key)))
        for resource, workload in found:
            if workload is None or not _if_it_may_finish(workload):
                continue
            selector = selectors.from_label_selector(workload.spec.selector)
            pods = indices.selected(self._pods, key.namespace, selector) if selector is not None else []
            if (patch := plan(workload, pods)) is not None:
                await self.client.patch(resource, key.name, patch, key.namespace, options=_AS_A_STOP)
        return None


def _if_it_may_finish(workload: Deployment | StatefulSet) -> tuple[Key, ...]:
    of_pods = (workload.spec.template.get("metadata") or {}).get("annotations") or ()
    may_finish = finished_pods.RESTART in of_pods or finished_pods.ENDING in workload.metadata.annotations
    return (workload.key,) if may_finish else ()
