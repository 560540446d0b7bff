"""Plans `stop`, `start`, `restart` and `scale`, and the stops and starts within other plans.

`verbs/lifecycle.py` calls the functions `plan_...`, which work on the workloads that the cluster has and apply no
edit of the Compose file. A service stops before those that it depends on, and starts after them. A workload has *ended*
if it is a Job that has completed or failed, or a service that has done its work and exited. Such a workload runs again
only if the command names it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from cli.compose import naming
from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import (
    CLAIM,
    WORKLOADS,
    ObjectName,
    images_of,
    name_of,
    replicas_of,
    service_of,
    services_of,
)
from cli.compose.cluster.rollout import has_failed, pending
from cli.compose.cluster.state import State
from cli.compose.convert.converted import COMPLETED, HEALTHY, STARTED
from cli.compose.convert.service import anonymous
from cli.compose.draft.same_service import is_legacy
from cli.compose.execute.base import Operation, Plan, Tell
from cli.compose.execute.objects import Apply, AwaitGone, Delete, Mark
from cli.compose.execute.pods import (
    AwaitHealthy,
    AwaitStarted,
    AwaitStopped,
    EndOneOffs,
    ReplaceFinishedPods,
    RequireStopped,
    Scale,
    Start,
    Stop,
)
from cli.compose.execute.restarts import RequireRestarted, Restart
from cli.compose.mounted import Kind, locations_of
from cli.compose.observe.dry_runs import Action, Step
from cli.compose.ownership import Document
from cli.compose.plan.guards import moved_out
from cli.compose.plan.sequence import Operations
from cli.shared.reporting import warning
from cli.shared.writers import is_stopped, replicas_before
from kybern.api.records.compose import finished_pods
from kybern.api.records.import_marks import MOVED_OUT, RENAMED_TO
from kybern.api.types import Pod
from kybern.claims.users import claims_of, has_ended
from kybern.errors import UserError
from kybern.formatting import several


def plan_stop(state: State, names: Collection[ObjectName], grace: int | None) -> Plan:
    """Plan the stop of workloads. Raises UserError if that would lose data."""
    _require_claims(state, names, "stopped")
    operations = Operations(state)
    operations.add(*stop_in_order("", state, names, grace))
    operations.add(RequireStopped("", "not all services are known to have stopped"))
    return Plan(operations.all)


def plan_start(
    state: State, names: Sequence[ObjectName], again: Collection[ObjectName], moved: Collection[str], *, wait: bool
) -> Plan:
    """Plan the start of workloads. Raises UserError.

    Those in `again` are tasks that have ended and are to run again. `moved` has the image tags that were pushed again,
    as `cluster_images.moved_tags` returns them.
    """
    starting, after = _starting(state, names, again), shutdown.dependencies(state)
    operations = [*_before_new_pods(state, starting, moved), *_accept_stale_claims(state, names)]
    # A task that has failed has stopped its update, so the services that wait for it are still of the release before.
    failed = {name for name in names if name[0] == "Job" and has_failed(state.owned[name])}.difference(again)
    awaited = {name[1]: name for name in names if name not in failed}
    for number, name in _in_start_order(state, names):
        if name in starting:
            operations += await_dependencies(name, after.get(name[1], {}), awaited)
        operations += _start_one(state, name, again, f"starts {number}")
    operations += _resume_tasks(state, names)
    if wait:
        operations.append(AwaitHealthy("--wait", names))
    return Plan(operations)


def plan_restart(
    state: State,
    names: Sequence[ObjectName],
    named: Collection[str],
    pods: Sequence[Pod],
    moved: Collection[str],
    grace: int | None,
) -> Plan:
    """Plan to restart the containers of workloads, and to start those workloads that are stopped. Raises UserError.

    `named` has the labels of the services that the command names, if any. `pods` are those of the newest releases: an
    older one runs only because its successor does not work, and so is left alone. `moved` is as for `plan_start`.
    """
    _require_claims(state, names, "restarted")
    again = names if named else ()
    operations = Operations(state)
    operations.add(*_before_new_pods(state, _starting(state, names, again), moved), *_accept_stale_claims(state, names))
    restarted: dict[str, list[str]] = {}
    for number, name in _in_start_order(state, names):
        workload = state.owned[name]
        if has_ended(workload) or is_stopped(workload):
            operations.add(*_start_one(state, name, again, f"starts {number}"))
        elif own := _restartable(pods, name[1]):
            restarted[name[1]] = own
            services = services_of(workload).intersection(named) or services_of(workload)
            operations.add(Restart("", name, own, services, grace, f"starts {number}"))
        else:
            operations.tell(warning(f"no container of {name[1]}'s newest release has started; see `kybern status`"))
    operations.add(*_resume_tasks(state, [name for name in names if is_stopped(state.owned[name])]))
    mounts = (item for name in names for item in locations_of(state.owned[name]).items())
    if copied := [name for name, places in mounts if any(place.kind is Kind.FILES for place in places.values())]:
        operations.tell(f"The mounted files of {several(copied)} are copies; `kybern compose up -d` renews them.")
    if restarted:
        operations.add(RequireRestarted("", restarted))
    return Plan(operations.all)


def plan_scale(state: State, numbers: Mapping[str, int], moved: Collection[str]) -> Plan:
    """Plan to give services these numbers of containers. `moved` is as for `plan_start`. Raises UserError."""
    present = {service: each for each in state.workloads for service in services_of(each)}
    for service, number in numbers.items():
        if why := _needs_the_file(present.get(naming.label(service)), number, state):
            hint = f"`kybern compose up -d --scale {service}={number} {service}` applies its part of the file"
            raise UserError(f"nothing was changed, because {service} {why}", hint)
    wanted = {name_of(present[naming.label(service)]): number for service, number in numbers.items()}
    growing = [name for name, number in wanted.items() if number > (replicas_of(state.owned[name]) or 0)]
    operations = [*_before_new_pods(state, growing, moved), *_accept_stale_claims(state, growing)]
    operations += (Scale("", state.owned[name], number) for name, number in wanted.items())
    return Plan([*operations, AwaitStarted("", growing)] if growing else operations)


def _needs_the_file(workload: Document | None, number: int, state: State) -> str:
    """Return why a workload cannot simply get this number of replicas, or ""."""
    if workload is None:
        return "has no container"
    if (replicas := replicas_of(workload)) is None:
        return "is a task" if workload["kind"] == "Job" else "runs on every node"
    if number <= max(replicas, replicas_before(workload) or 0, 1):
        return ""
    if len(services_of(workload)) > 1:
        return "shares its network with another service"
    claims = claims_of(workload["spec"]["template"]["spec"])
    has_own = any(anonymous.is_own(name_of(workload)[1], claim, state.record.volumes) for claim in claims)
    return "needs a new volume for each container" if has_own or "volumeClaimTemplates" in workload["spec"] else ""


def stop_in_order(cause: str, state: State, names: Collection[ObjectName], grace: int | None) -> Iterator[Operation]:
    """Yield the operations that stop the workloads' CronJobs, and then the workloads, dependents first."""
    if tasks := [state.owned[name] for name in shutdown.tasks_of(state, names)]:
        yield from (Stop("its service stops", task) for task in tasks)
        yield EndOneOffs("their service stops", "scheduled tasks", set(filter(None, map(service_of, tasks))), grace)
    running = [name for name in names if not has_ended(state.owned[name])]
    for group in shutdown.in_stop_order(running, shutdown.dependencies(state)):
        for name in group:
            if not is_stopped(state.owned[name]):
                yield Stop(cause, state.owned[name])
        yield AwaitStopped(cause, group, grace)


def await_dependencies(
    name: ObjectName, after: Mapping[str, str], by_service: Mapping[str, ObjectName]
) -> Iterator[Operation]:
    """Yield the waits for a workload's dependencies that are in `by_service`."""
    # The order matters even without a health check: the first container that mounts an empty volume fills it.
    if awaited := [each for service, each in by_service.items() if after.get(service) == STARTED and each != name]:
        yield AwaitStarted(f"{name[1]} depends on that", awaited, name[1])
    for condition in (HEALTHY, COMPLETED):
        if awaited := [workload for service, workload in by_service.items() if after.get(service) == condition]:
            yield AwaitHealthy(f"{name[1]} depends on that", awaited, name[1], to_complete=condition == COMPLETED)


def restart_finished_replicas(workload: Document) -> Iterator[Operation]:
    """Yield the operation that replaces a server's replicas that have exited with 0, if it may have any.

    A workload is scaled to 0 only once all of its replicas have exited, so scaling it up does not restart a single one.
    """
    serves = finished_pods.SERVES in workload["metadata"].get("annotations", {})
    if serves and (replicas_of(workload) or 0) > 1 and pending(workload):
        yield ReplaceFinishedPods("a server's replica may have exited", name_of(workload))


def delete_and_wait(cause: str, name: ObjectName) -> Iterator[Operation]:
    """Yield the operations that delete an object and wait until it is gone, so that it can be created again."""
    yield Delete(cause, name, after_pods=name[0] in WORKLOADS, is_silent=True)
    yield AwaitGone("its successor has the same name", name)


def forget_move_out(claims: Iterable[str]) -> Iterator[Operation]:
    """Yield the operations that remove from claims the annotations left by `move-out` or a rename of the project."""
    for claim in claims:
        yield Mark(
            "services continue with this copy", (CLAIM, claim), "annotations", {MOVED_OUT: None, RENAMED_TO: None}
        )


def _before_new_pods(state: State, names: Collection[ObjectName], moved: Collection[str]) -> Iterator[Operation]:
    """Yield a backup for the services whose image tag was pushed again, since their new pods get a new image."""
    images = images_of(state.owned[name] for name in names)
    services = [service for service, image in images.items() if image in moved]
    if services and (revision := state.history.current.revision):
        from cli.compose.plan import rollback_point  # noqa: PLC0415 - a plain restart does without the planning of backups

        project = revision.as_project(state.project, state.namespace)
        yield from rollback_point.back_up(project, services, state, is_required=False)


def _accept_stale_claims(state: State, names: Collection[ObjectName]) -> Iterator[Operation]:
    if stale := moved_out.stale_claims(state, [state.owned[name] for name in names]):
        yield Tell("", warning(moved_out.warning(state, stale)))
        yield from forget_move_out(stale)


def _require_claims(state: State, names: Collection[ObjectName], verb: str) -> None:
    """Stored (0.2.0): it gave an image's VOLUME no claim, so a database may have its files only in its container."""
    running = (state.owned[name] for name in names if not has_ended(state.owned[name]))
    if old := [name_of(each)[1] for each in running if is_legacy(each) and not is_stopped(each)]:
        problem = f"nothing was {verb}: {several(old)} may have data that is only in the running container"
        raise UserError(problem, "`kybern compose up -d` finds that out, and says how to keep it")


def _restartable(pods: Iterable[Pod], service: str) -> list[str]:
    """Return the names of a service's pods that have had a container, the healthy ones last."""
    own = (pod for pod in pods if pod.metadata.labels.get(naming.SERVICE) == service)
    present = (pod for pod in own if not (pod.deleting or pod.finished or naming.ONE_OFF in pod.metadata.labels))
    started = (pod for pod in present if any(status.container_id for status in pod.status.container_statuses))
    return [pod.name for pod in sorted(started, key=lambda pod: (pod.ready, pod.name))]


def _in_start_order(state: State, names: Collection[ObjectName]) -> list[tuple[int, ObjectName]]:
    """Return the workloads, each with the number of the group within which the order does not matter."""
    groups = reversed(shutdown.in_stop_order(names, shutdown.dependencies(state)))
    return [(number, name) for number, group in enumerate(groups) for name in group]


def _starting(state: State, names: Iterable[ObjectName], again: Collection[ObjectName]) -> list[ObjectName]:
    """Return the workloads that get new pods: those that are stopped, and those in `again` that have ended."""
    return [
        name for name in names if (name in again if has_ended(state.owned[name]) else is_stopped(state.owned[name]))
    ]


def _start_one(state: State, name: ObjectName, again: Collection[ObjectName], peers: str) -> Iterator[Operation]:
    workload = state.owned[name]
    if not _starting(state, [name], again):
        yield from restart_finished_replicas(workload)
        return
    if has_ended(workload):
        yield Tell("", f"{name[1]} had ended, so it begins with its image's files outside of volumes.")
    if has_ended(workload) and name[0] == "Job":
        yield from _run_again(state, name)
    else:
        yield Start("", name, _replicas(state, name), workload=workload, peers=peers)


def _resume_tasks(state: State, names: Collection[ObjectName]) -> Iterator[Operation]:
    for name in shutdown.tasks_of(state, names):
        if is_stopped(state.owned[name]):
            yield Start("its service starts", name, is_silent=True, workload=state.owned[name])


def _replicas(state: State, name: ObjectName) -> int | None:
    workload, applied = state.owned[name], state.last_manifests.get(name)
    return replicas_of(workload) or replicas_before(workload) or (replicas_of(applied) if applied else 1)


def _run_again(state: State, name: ObjectName) -> Iterator[Operation]:
    if name not in state.last_manifests:
        hint = f"`kybern compose up -d --force-recreate {name[1]}` runs it"
        raise UserError(f"{name[1]} has ended, and the last apply has no record of it", hint)
    yield from delete_and_wait("it has ended", name)
    yield Apply("the command names it", state.last_manifests[name], Step(Action.RUN_AGAIN))
