"""Orders a project's services for stopping, waits until their pods have ended, and removes its one-off pods."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace

from cli.compose import naming
from cli.compose.cluster.objects import (
    CRON_JOB,
    ObjectName,
    ProjectClient,
    containers_of,
    format_name,
    name_of,
)
from cli.compose.cluster.state import State
from cli.compose.ownership import Document
from cli.shared import writers
from cli.shared.reporting import Report, warning
from cli.shared.waiting import Watched
from kybern.api.errors import Reason, StatusError
from kybern.claims.users import pods_of
from kybern.claims.whereabouts import Facts
from kybern.formatting import several

# The seconds to wait for a pod beyond its grace period. After that, its node is taken not to answer.
_MARGIN = 30.0


def tasks_of(state: State, names: Collection[ObjectName]) -> list[ObjectName]:
    """Return the CronJobs of the services in these workloads. Pure."""
    services = {container["name"] for name in names for container in containers_of(state.owned[name])}
    tasks = (each for each in state.owned.values() if each["kind"] == CRON_JOB)
    return [name_of(each) for each in tasks if each["metadata"]["labels"].get(naming.SERVICE) in services]


def dependencies(state: State) -> dict[str, dict[str, str]]:
    """Return by workload the workloads that it depends on, each with its condition, as last applied. Pure."""
    revisions = filter(None, (state.history.previous.revision, state.history.current.revision))
    applied = {name_of(each.document)[1]: each.after for revision in revisions for each in revision.workloads}
    # A service that shares the network of another is a container in that one's workload.
    hosts = {each["name"]: name_of(workload)[1] for workload in state.workloads for each in containers_of(workload)}
    return {name: {hosts.get(n, n): condition for n, condition in after.items()} for name, after in applied.items()}


def in_stop_order(names: Collection[ObjectName], after: Mapping[str, Collection[str]]) -> list[list[ObjectName]]:
    """Return the workloads in groups that stop one after another, each before those that it depends on. Pure.

    `after` has each workload's dependencies. A dependency through a workload outside `names` counts too.
    """
    left, groups = {*after, *(name for needed in after.values() for name in needed), *(n for _, n in names)}, []
    while left:
        # Two deploys with opposite dependencies can leave a cycle, whose workloads then stop together.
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
    """Return the pods of `run`, `cp` and scheduled tasks, for these services or for all. Raises StatusError."""
    pods = (pod for pod in await _pods(client.watching_all("Pod")) if naming.ONE_OFF in pod["metadata"]["labels"])
    return [pod for pod in pods if services is None or pod["metadata"]["labels"][naming.ONE_OFF] in services]


def names_of(one_off: Document) -> list[ObjectName]:
    """Return the name of a one-off pod, preceded by that of its Job if it belongs to a scheduled task. Pure."""
    owners = one_off["metadata"].get("ownerReferences", ())
    return [*(("Job", each["name"]) for each in owners if each["kind"] == "Job"), name_of(one_off)]


def without_one_offs(facts: Facts, pods: Sequence[Document]) -> Facts:
    """Return the facts about claims as they will be once these one-off pods and their Jobs are deleted. Pure."""
    ending = {name for pod in pods for name in names_of(pod)}
    return replace(facts, workloads=[each for each in facts.workloads if name_of(each) not in ending])


async def end_one_offs(client: ProjectClient, pods: Sequence[Document], grace: int | None, report: Report) -> bool:
    """Delete one-off pods, wait for them, and return whether all have ended. Raises StatusError."""
    for pod in pods:
        # Delete the Job first, which would otherwise replace its pod, or cause an alert about its failure.
        *jobs, own = names_of(pod)
        for job in jobs:
            await client.delete(job)
        await writers.delete_pod(client.api, client.namespace, own[1], grace)
        if pods_of(pod):
            report(f"{format_name(own)} stopped")
    ended = {pod["metadata"]["uid"] for pod in pods}
    return not pods or await _wait_for(client, lambda pod: pod["metadata"]["uid"] in ended, None, report)


async def _pods(watched: Watched) -> Sequence[Document]:
    try:
        return await watched.documents()
    except StatusError as error:
        # A role for applying and deleting a project need not cover its pods.
        if error.reason != Reason.FORBIDDEN:
            raise
        return []


async def _wait_for(
    client: ProjectClient, is_awaited: Callable[[Document], bool], grace: int | None, report: Report
) -> bool:
    watched = client.watching_all("Pod")

    async def awaited() -> list[Document]:
        return list(filter(is_awaited, await _pods(watched)))

    if pods := await writers.await_end(awaited, watched, _MARGIN, grace):
        late = several(sorted(f"{pod.name} on {pod.spec.node_name}" for pod in pods))
        report(warning(f"not known to have stopped: {late}; see `kybern status`"))
    return not pods
