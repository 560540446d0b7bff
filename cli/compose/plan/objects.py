"""Orders the changes of a project's objects, for `up` and for a rollback.

`up.py` and `rollback.py` call `change_objects` after they have planned the backups and the data. Its arguments are the
*goal* (the manifests to apply, the present state and the options), `seen` (the facts that `observe/` has read), and the
*demands* (the guards' result: each object's step, such as create or keep, and the workloads that must stop first). The
goal's *scope* says which services the command applies. A *site* is a host name that an Ingress serves.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from cli.compose.cluster.history import Entry
from cli.compose.cluster.objects import (
    CLAIM,
    CRON_JOB,
    POLICY,
    WORKLOADS,
    ObjectName,
    format_name,
    name_of,
    replicas_of,
    services_of,
)
from cli.compose.cluster.rollout import pending
from cli.compose.cluster.state import State
from cli.compose.convert.converted import COMPLETED, HEALTHY, STARTED
from cli.compose.execute.base import Operation, Tell
from cli.compose.execute.objects import Apply, AwaitGone, CopyPolicy, Delete, DeleteUnbound, Mark
from cli.compose.execute.pods import AwaitHealthy, AwaitStarted, ReleaseStuckPods, Start
from cli.compose.execute.ports import AwaitProxies
from cli.compose.execute.restarts import RestartDependent
from cli.compose.images import cluster_images
from cli.compose.observe import added_by_hand
from cli.compose.observe.dry_runs import Action, Step
from cli.compose.observe.observation import Goal, Observed
from cli.compose.ownership import COPY, ROLE, Document
from cli.compose.plan import changes, lifecycle, routes
from cli.compose.plan.guards.demands import Demands, follows
from cli.shared.reporting import Detail, Notice, Unchanged, warning
from cli.shared.writers import is_stopped, replicas_before
from kybern.api.records.ingress.ingress_order import is_guarded, width
from kybern.claims.users import has_ended

_CAUSES = {
    Action.CREATE: "",
    Action.CHANGE: "",
    Action.REPLACE: "it cannot be changed in place",
    Action.RUN_AGAIN: "it has ended",
    Action.RECREATE: "the command asks for new pods",
}
_MAX_UNCHANGED_LINES = 5
_OUTDATED = "the project no longer has it"
# The kinds of objects that only support a workload. Docker Compose has no counterpart, and prints no line for them.
_SUPPORTING = ("Service", POLICY, "ConfigMap", "Secret")


def change_objects(goal: Goal, seen: Observed, demands: Demands, previous: Entry) -> Iterator[Operation]:
    """Yield the operations that create, change and delete objects until the cluster matches the goal.

    `previous` is the deploy that a later rollback would return to. Its built images are kept.

    The order is:

    1. Delete the objects that must be gone first, above all those with a volume or a port that a new one may need.
    2. Apply the objects that the workloads share, such as claims, Secrets, Services and Ingresses.
    3. Apply the workloads, in the order of `depends_on`.
    4. Apply the Ingresses whose hosts pass to a new service, once that service is healthy (`routes.py`).
    5. Delete the remaining objects that the project has dropped.
    """
    removals = goal.removals
    first = [name for name in removals.outdated if _is_deleted_first(name, goal.state)]
    ending = {name for kind, name in (*first, *demands.stop_first) if kind in WORKLOADS}
    switch = routes.plan_switch(goal, demands.changed_workloads, ending)
    first = [name for name in first if name not in switch.deferred | switch.outlasting]
    for text in (*switch.warnings, *routes.foresee_gaps(goal.converted, goal.state, demands.changed_workloads)):
        yield Tell("", warning(text))
    for gain in demands.gains:
        # A gain is a site, port or network through which more clients can reach a service than before.
        yield Tell("", Notice(f"{gain.way.workload} is now {gain}"), f"{gain.way.workload} would be {gain}")
    yield from (Tell("", Notice(line)) for line in changes.of_ports(goal.converted, goal.state, removals.outdated))
    yield from lifecycle.forget_move_out(demands.stale_claims)
    for name in removals.unlabelled:
        yield Mark("old pods may still need it", name, "labels", {ROLE: COPY})
    yield from (CopyPolicy("a service has a new name", policy) for policy in seen.policy_copies)
    yield from _remove(dict.fromkeys(first, _OUTDATED) | dict.fromkeys(demands.stop_first, "it releases a volume"))
    for pod in demands.awaited:
        yield AwaitGone("it still writes to a volume", pod)
    yield from _remove(dict.fromkeys(demands.renewed, "--renew-anon-volumes"))
    if seen.networks_to_join:
        labels = dict.fromkeys(seen.networks_to_join, "true")
        yield Mark("the file shares a network", ("Namespace", goal.converted.namespace), "labels", labels)
    # These claims need no `Apply`, because the earlier operation `Fill` has created them with their files.
    filled = {(CLAIM, copy.claim) for copy in seen.copies}
    yield from switch.bridges
    shared = {name_of(each): each for each in sorted(goal.converted.shared, key=width)}
    for name, document in shared.items():
        if name not in filled and name not in switch.deferred:
            yield from _apply(document, goal, demands, "supporting" if name[0] in _SUPPORTING else "")
    # Delete old NetworkPolicies only after the new ones exist, because a pod that no policy selects is open to all.
    # Likewise, a Service with protections stays until its successor has them, or a kill in between would lose them.
    succeeded = [name for name in removals.outdated if name[0] == POLICY or _is_protected_port(name, goal.state)]
    yield from _remove(dict.fromkeys(succeeded, _OUTDATED))
    if switch.changes_at_once:
        yield AwaitProxies("a site changes before its pods")
    yield from _summarize_unchanged(list(_workloads(goal, demands, previous)))
    deferred = [document for name, document in shared.items() if name in switch.deferred]
    yield from _pass_hosts_on(switch, deferred, goal, demands)
    # Wide Ingresses are deleted before narrow ones, so that an open route never gets a restricted route's requests.
    last = sorted(removals.outdated, key=lambda name: width(goal.state.owned[name]), reverse=True)
    yield from _remove({name: _OUTDATED for name in last if name not in (*first, *succeeded)})
    if removals.orphans:
        names = ", ".join(map(format_name, removals.orphans))
        yield Tell("", f"No longer in the file, and still there: {names}. --remove-orphans removes them.")


def _pass_hosts_on(
    switch: routes.Switch, ingresses: Sequence[Document], goal: Goal, demands: Demands
) -> Iterator[Operation]:
    """Yield the operations that point the deferred Ingresses at their new services, once those are healthy."""
    if not switch.awaited:
        return
    yield AwaitHealthy("a site is to lead there", switch.awaited, before="its site changes")
    yield AwaitProxies("they must know the new pods first")
    for ingress in ingresses:
        yield from _apply(ingress, goal, demands)
    if switch.outlasting:
        yield AwaitProxies("the host's old service ends")


def last_wait(goal: Goal, demands: Demands, *, may_go_back: bool = False) -> AwaitHealthy:
    """Return the final wait, until all services that the goal starts are healthy."""
    names = [name_of(each) for each in goal.scope.covered(goal.converted) if goal.scope.starts(each)]
    starts_pods = bool(demands.stopped) or any(demands.steps[n].changes or pending(goal.state.owned[n]) for n in names)
    cause = "a failure would be undone" if may_go_back else "--wait"
    return AwaitHealthy(cause, names, is_steady=starts_pods, keeps_lock=may_go_back)


def await_start(goal: Goal, demands: Demands) -> Iterator[Operation]:
    """Yield the final wait of a command that does not wait for health, if any of its services may not run yet."""
    covered = goal.scope.covered(goal.converted)
    started = (name_of(each) for each in covered if goal.scope.starts(each) and not is_stopped(each))
    if names := [name for name in started if not _stays(name, goal, demands) or pending(goal.state.owned[name])]:
        yield AwaitStarted("", names)


def remove_unused_copies(seen: Observed, needed: Collection[ObjectName]) -> Iterator[Operation]:
    """Yield the deletions of the copies of mounted files that no pod uses, except those that are `needed`."""
    for name in sorted(set(seen.unused_copies).difference(needed)):
        yield Delete("nothing needs these files any more", name, is_silent=True)


def _is_deleted_first(name: ObjectName, state: State) -> bool:
    """Return whether an outdated object is deleted before the new objects are applied, instead of after them.

    A removed service's pods and Services must be gone before new ones can use their volumes and ports.
    """
    if name[0] == "Ingress":
        # A restricted Ingress is deleted last. Otherwise an open one with a shorter path would get its requests
        # meanwhile.
        return not is_guarded(state.owned[name]) and not added_by_hand.added_to(state.owned[name], state.project)
    return name[0] in (CRON_JOB, *WORKLOADS, "Service") and not _is_protected_port(name, state)


def _is_protected_port(name: ObjectName, state: State) -> bool:
    return name[0] == "Service" and bool(added_by_hand.added_to(state.owned[name], state.project))


def _remove(causes: Mapping[ObjectName, str]) -> Iterator[Operation]:
    """Yield the deletion of each object, and then a wait for each workload and claim among them to disappear."""
    for name, cause in causes.items():
        yield Delete(cause, name, after_pods=name[0] in WORKLOADS)
    for name in causes:
        if name[0] in (*WORKLOADS, CLAIM):
            yield AwaitGone("another may take its place", name)


def _workloads(goal: Goal, demands: Demands, previous: Entry) -> Iterator[Operation]:
    """Yield for each workload the waits for its `depends_on`, and then the operations that apply and start it."""
    documents = [each.document for each in goal.converted.workloads]
    awaitable = [each for each in documents if goal.scope.covers(each) or services_of(each) & goal.scope.awaited]
    by_service = {service: name_of(document) for document in awaitable for service in services_of(document)}
    previous_images = cluster_images.built_images(previous.workloads, goal.converted.namespace)
    # The `depends_on` conditions that are known to hold already, as pairs of service and condition.
    met = {
        (service, condition)
        for service, name in by_service.items()
        for condition in (STARTED, HEALTHY, COMPLETED)
        if _stays(name, goal, demands) and not pending(goal.state.owned[name], to_complete=condition == COMPLETED)
    }
    # The conditions of the plan's most recent wait.
    just_met: set[tuple[str, str]] = set()
    for workload in goal.converted.workloads:
        name = name_of(workload.document)
        if goal.scope.covers(workload.document):
            # A workload that keeps its pods trusts every condition in `met`. One that gets new pods waits for its
            # dependencies again, unless the plan's most recent wait was for them.
            keeps_its_pods = _stays(name, goal, demands) and goal.scope.starts(workload.document)
            known = met if keeps_its_pods else just_met
            if not workload.after.items() <= known:
                yield from lifecycle.await_dependencies(name, workload.after, by_service)
                just_met = set(workload.after.items())
                met |= just_met
        if not goal.scope.starts(workload.document):
            continue
        present = goal.state.owned.get(name)
        document = cluster_images.keeping_images(workload.document, present, previous_images)
        if demands.steps[name].changes:
            yield from (Tell("", Notice(line)) for line in changes.of_variables(document, goal.converted, goal.state))
        yield from _apply(document, goal, demands, f"workloads after {sorted(workload.after)}")
        if present is not None and has_ended(present) and not demands.steps[name].changes and name[0] != "Job":
            yield Tell("", f"{name[1]} has finished; `kybern compose up -d {name[1]}` runs it again")
        elif present is not None and (name in demands.stopped or _was_stopped(present)):
            is_told = demands.steps[name].changes or replicas_of(present) is not None
            yield Start("it was stopped", name, is_silent=is_told)
        elif present is not None and not demands.steps[name].changes:
            yield from lifecycle.restart_finished_replicas(present)
        if follows(document, goal.converted.restarts_with, goal, demands.steps):
            yield RestartDependent("a dependency gets new containers", name)
        for cron_job in workload.cron_jobs:
            yield from _apply(cron_job, goal, demands)
        if name[0] == "StatefulSet" and present is not None and pending(present):
            yield ReleaseStuckPods("it would wait for them for ever", name)


def _summarize_unchanged(operations: Sequence[Operation]) -> Iterator[Operation]:
    """Yield the operations, with many "unchanged" lines replaced by one summary so that they do not hide the rest."""
    lines = {
        n: each.text for n, each in enumerate(operations) if isinstance(each, Tell) and isinstance(each.text, Unchanged)
    }
    if len(lines) <= _MAX_UNCHANGED_LINES:
        yield from operations
        return
    yield from (Tell("", Detail(lines[n])) if n in lines else each for n, each in enumerate(operations))
    yield Tell("", Unchanged(f"{len(lines)} workloads unchanged"))


def _stays(name: ObjectName, goal: Goal, demands: Demands) -> bool:
    """Return whether a workload exists, and the plan neither changes, stops nor starts it."""
    is_stopped_too = name in demands.stopped or name in demands.stop_first
    present = goal.state.owned.get(name)
    if present is None or demands.steps[name].changes or is_stopped_too:
        return False
    return has_ended(present) or not _was_stopped(present)


def _was_stopped(workload: Document) -> bool:
    """Return whether a command has stopped a workload. One that the file gives 0 replicas does not count."""
    if replicas_of(workload) is not None:
        return replicas_before(workload) is not None
    return is_stopped(workload)


def _apply(document: Document, goal: Goal, demands: Demands, peers: str = "") -> Iterator[Operation]:
    """Yield the operations that apply one manifest, or only a line of output if its object is unchanged.

    Consecutive new objects with the same `peers` are created concurrently. An empty `peers` means one at a time.
    """
    name = name_of(document)
    step, kind = demands.steps[name], name[0]
    if not step.changes and (name in demands.stopped or name in demands.stop_first):
        step = Step(Action.CHANGE)
    if not step.changes:
        line = f"{format_name(name)} {step.action}"
        if step.action is Action.BORROW or kind != "Namespace":
            is_detail = step.action is Action.KEEP and kind not in WORKLOADS
            yield Tell("", Detail(line) if is_detail else Unchanged(line))
        return
    cause = _CAUSES[step.action]
    if step.action is Action.REPLACE and kind == CLAIM:
        yield DeleteUnbound(cause, name)
        yield AwaitGone("its successor has the same name", name)
    elif step.action in (Action.REPLACE, Action.RUN_AGAIN):
        yield from lifecycle.delete_and_wait(cause, name)
    # A claim is always applied with force. An import may have created it, and its fields then have another manager.
    force = goal.options.force or kind == CLAIM or step.starts or name in demands.stopped
    is_detail = kind in _SUPPORTING and bool(demands.changed_workloads or goal.scope.idle)
    yield Apply(cause, document, step, force, is_detail, demands.inherited.get(name), peers)
