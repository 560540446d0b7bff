"""Stops a workload's pods without removing the workload, starts them again, and knows the order of both."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

import msgspec

from kybern.admin import waiting
from kybern.admin.compose import naming
from kybern.admin.compose.cluster.objects import (
    CRON_JOB,
    RESOURCES,
    ObjectName,
    ProjectClient,
    containers_of,
    format_name,
    name_of,
)
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.ownership import STOPPER, Document
from kybern.admin.reporting import Report, warning
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Pod
from kybern.claims.users import pods_of
from kybern.claims.whereabouts import Facts
from kybern.client.objects import path
from kybern.formatting import several

# As an annotation, the number of replicas before the stop. As a DaemonSet's node selector, a label that no node has.
STOPPED = "compose.kybern.io/stopped"
_SUSPENDED = ("Job", CRON_JOB)
# How long after its grace period a pod may still be there. Its node is not answering then.
_MARGIN = 30.0


def is_stopped(workload: Document) -> bool:
    """Whether a workload is to have no pods, be it through `stop` or through `kubectl scale`. Pure."""
    spec = workload["spec"]
    if workload["kind"] in _SUSPENDED:
        return bool(spec.get("suspend"))
    if workload["kind"] == "DaemonSet":
        return STOPPED in spec["template"]["spec"].get("nodeSelector", ())
    return bool(spec.get("replicas") == 0)


def has_ended(workload: Document) -> bool:
    """Whether it is a Job that has completed or failed. Pure."""
    conditions = workload.get("status", {}).get("conditions", ()) if workload["kind"] == "Job" else ()
    return any(each["type"] in ("Complete", "Failed") and each["status"] == "True" for each in conditions)


async def stop(client: ProjectClient, workload: Document) -> None:
    """Begin to stop a workload's pods. Raises StatusError."""
    if not is_stopped(workload) and not has_ended(workload):
        await _switch(client, workload, stopped=True, replicas=0)


async def start(client: ProjectClient, workload: Document, replicas: int | None = None) -> None:
    """Undo `stop`. A workload without replicas gets `replicas`; an apply has set them already. Raises StatusError."""
    # A workload that the file gives no replicas was never stopped.
    if replicas is not None or "replicas" not in workload["spec"] or replicas_before(workload) is not None:
        await _switch(client, workload, stopped=False, replicas=replicas)


def replicas_before(workload: Document) -> int | None:
    """How many replicas a workload had when `stop` took them. Pure."""
    text = workload["metadata"].get("annotations", {}).get(STOPPED, "")
    return int(text) if text.isdecimal() else None


async def _switch(client: ProjectClient, workload: Document, *, stopped: bool, replicas: int | None) -> None:
    kind, name = name_of(workload)
    patch: dict[str, Any]
    if kind in _SUSPENDED:
        patch = {"spec": {"suspend": stopped}}
    elif kind == "DaemonSet":
        patch = {"spec": {"template": {"spec": {"nodeSelector": {STOPPED: "true" if stopped else None}}}}}
    else:
        patch = {"metadata": {"annotations": {STOPPED: str(workload["spec"].get("replicas", 1)) if stopped else None}}}
        patch |= {} if replicas is None else {"spec": {"replicas": replicas}}
    entries = (await client.find((kind, name)) or workload)["metadata"].get("managedFields", ())
    await client.api.patch(RESOURCES[kind], name, patch, client.namespace, manager=STOPPER)
    # The fields stay the file's. If this manager kept them, a later edit of `replicas` would count as a conflict.
    if owners := [entry for entry in entries if entry["manager"] != STOPPER]:
        as_before = {"metadata": {"managedFields": owners}}
        await client.api.patch(RESOURCES[kind], name, as_before, client.namespace, manager=STOPPER)


def tasks_of(state: State, names: Collection[ObjectName]) -> list[ObjectName]:
    """The CronJobs of the services in these workloads. Pure."""
    services = {container["name"] for name in names for container in containers_of(state.owned[name])}
    tasks = (each for each in state.owned.values() if each["kind"] == CRON_JOB)
    return [name_of(each) for each in tasks if each["metadata"]["labels"].get(naming.SERVICE) in services]


def dependencies(state: State) -> dict[str, dict[str, str]]:
    """By the name of a workload, those that it waits for, each with its condition, as they were last applied. Pure."""
    revisions = filter(None, (state.history.previous.revision, state.history.current.revision))
    applied = {name_of(each.document)[1]: each.after for revision in revisions for each in revision.workloads}
    # A service that shares the network of another is a container in that one's workload.
    hosts = {each["name"]: name_of(workload)[1] for workload in state.workloads for each in containers_of(workload)}
    return {name: {hosts.get(n, n): condition for n, condition in after.items()} for name, after in applied.items()}


def in_stop_order(names: Collection[ObjectName], after: Mapping[str, Collection[str]]) -> list[list[ObjectName]]:
    """Workloads in groups, each of which nothing in a later group depends on, not even through others. Pure."""
    left, groups = {*after, *(name for needed in after.values() for name in needed), *(n for _, n in names)}, []
    while left:
        # Two applies with opposite dependencies can leave a cycle.
        free = left - {needed for name in left for needed in after.get(name, ())} or left
        groups.append([name for name in names if name[1] in free])
        left = left - free
    return [group for group in groups if group]


async def wait_for_pods(
    client: ProjectClient, names: Collection[ObjectName], grace: int | None, report: Report
) -> bool:
    """Wait until the pods of workloads that were stopped or deleted have ended; returns whether they have.

    `grace` shortens their grace period, in seconds. Raises StatusError.
    """
    services = {name for _, name in names}

    def is_own(pod: Document) -> bool:
        labels = pod["metadata"]["labels"]
        return labels.get(naming.SERVICE) in services and naming.ONE_OFF not in labels

    return await _wait_for(client, is_own, grace, report)


async def one_offs(client: ProjectClient, services: Collection[str] | None = None) -> list[Document]:
    """The pods of `run`, of `cp` and of scheduled tasks, for these services or for all. Raises StatusError."""
    pods = (pod for pod in await _pods(client) if naming.ONE_OFF in pod["metadata"]["labels"])
    return [pod for pod in pods if services is None or pod["metadata"]["labels"][naming.ONE_OFF] in services]


def names_of(one_off: Document) -> list[ObjectName]:
    """The Job of a scheduled task's pod, if it is one, and the pod. Pure."""
    owners = one_off["metadata"].get("ownerReferences", ())
    return [*(("Job", each["name"]) for each in owners if each["kind"] == "Job"), name_of(one_off)]


def without(facts: Facts, pods: Sequence[Document]) -> Facts:
    """The facts as they will be once these one-off pods have ended. Pure."""
    ending = {name for pod in pods for name in names_of(pod)}
    return replace(facts, workloads=[each for each in facts.workloads if name_of(each) not in ending])


async def end_one_offs(client: ProjectClient, pods: Sequence[Document], grace: int | None, report: Report) -> bool:
    """Remove one-off pods, and wait as `wait_for_pods` does. Raises StatusError."""
    for pod in pods:
        # A Job would replace its pod, or send an alert about its failure.
        *jobs, own = names_of(pod)
        for job in jobs:
            await client.delete(job)
        await delete_pod(client, own[1], grace)
        if pods_of(pod):
            report(f"{format_name(own)} stopped")
    ended = {pod["metadata"]["uid"] for pod in pods}
    return not pods or await _wait_for(client, lambda pod: pod["metadata"]["uid"] in ended, None, report)


async def _pods(client: ProjectClient) -> list[Document]:
    try:
        return await client.labelled("Pod")
    except StatusError as error:
        # A role for applying and deleting a project need not cover its pods.
        if error.reason != Reason.FORBIDDEN:
            raise
        return []


async def _wait_for(
    client: ProjectClient, is_awaited: Callable[[Document], bool], grace: int | None, report: Report
) -> bool:
    now, hurried = asyncio.get_running_loop().time, set[str]()
    began = now()
    pods: list[Pod] = []

    async def is_over() -> bool:
        pods[:] = [msgspec.convert(pod, Pod) for pod in await _pods(client) if is_awaited(pod) and pods_of(pod)]
        for pod in pods:
            if grace is not None and pod.name not in hurried:
                hurried.add(pod.name)
                await delete_pod(client, pod.name, grace)
        return all(now() - began > (pod.spec.termination_grace_period_seconds or 0) + _MARGIN for pod in pods)

    await waiting.until(is_over, client.watching_all("Pod"))
    if pods:
        late = several(sorted(f"{pod.name} on {pod.spec.node_name}" for pod in pods))
        report(warning(f"not known to have stopped: {late}; see `kybern status`"))
    return not pods


async def delete_pod(client: ProjectClient, name: str, grace: int | None = None) -> None:
    """Begin to delete a pod, if it exists. Raises StatusError."""
    # With 0 the API would forget the pod at once, while it may still write to a volume.
    query = {} if grace is None else {"gracePeriodSeconds": str(max(grace, 1))}
    try:
        await client.api.ask("DELETE", path(RESOURCES["Pod"], client.namespace, name), query)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
