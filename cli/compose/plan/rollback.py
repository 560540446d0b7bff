"""Plans a rollback to an earlier deploy, with or without restoring its data.

`verbs/rollback.py` has chosen the *target* in the project's history, and has put its pods into the present project
(`earlier_pods.py`). `plan_rollback` runs the guards, and orders these steps:

1. Back up the data that the older images or the restore can change.
2. Enter the rollback in the history, with the workloads that it is to leave running. If it is cut off while those are
   stopped, the next attempt starts them all the same.
3. `--with-data` stops the writers and restores the backups. An automatic rollback with a *proof* stops the new pods and
   checks that no file has changed (`untouched.py`).
4. Apply the objects (`objects.py`), and wait for the services.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace

from msgspec import structs

from cli.compose.cluster.history import Entry, History
from cli.compose.cluster.objects import CRON_JOB, ObjectName, containers_of, images_of, name_of, services_of
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.convert.https.ingresses import routes_in
from cli.compose.execute.base import Operation, Plan, Tell
from cli.compose.execute.data import BackUp, Restore
from cli.compose.execute.data_backups import STOPPED_HINT
from cli.compose.execute.pods import EndOneOffs, RequireStopped, Stop
from cli.compose.execute.records import NoteProgress, RecordRollback
from cli.compose.notes import Weight
from cli.compose.observe.observation import Goal, Observed
from cli.compose.plan import earlier_pods, lifecycle, what_ran
from cli.compose.plan.data_at_risk import within_reach
from cli.compose.plan.guards.demands import check_goal
from cli.compose.plan.objects import await_start, change_objects, last_wait, remove_unused_copies
from cli.compose.plan.sequence import Operations
from cli.compose.plan.untouched import Proof
from cli.compose.plan.up import image_changes
from cli.compose.releases import deploy_list
from cli.compose.releases.versions import other_images, versions_of
from cli.shared.reporting import warning
from cli.shared.writers import is_stopped
from kybern.api.records.backups.volume_backups import Backup
from kybern.claims.users import has_ended, users_in
from kybern.errors import UserError
from kybern.formatting import several


@dataclass(frozen=True)
class Return:
    """The way back that a command has chosen."""

    # The target's position in the history, and its manifests.
    position: int
    revision: Revision
    # The current deploy as it runs, and the workloads and scheduled tasks that are to run afterwards.
    present: Entry
    names: Collection[str]
    # By claim, the backups to restore.
    backups: Mapping[str, Backup]
    proof: Proof | None = None


def plan_rollback(goal: Goal, seen: Observed, way: Return, number: int) -> Plan:
    """Return the plan of a rollback, which is recorded as deploy `number`. Raises BlockedError.

    The plan has no operations if the services are as the target had them.
    """
    state, options, history = goal.state, goal.options, goal.state.history
    demands = check_goal(goal, seen)
    notes = [note for note in demands.notes if note.weight is Weight.DATA or note in goal.converted.notes]
    # Only `--atomic` has such workloads: they did not run at its start.
    surplus = [name_of(each) for each in state.workloads if name_of(each)[1] in what_ran.running(state) - {*way.names}]
    is_changed = any(step.changes for name, step in demands.steps.items() if name[0] != CRON_JOB)
    is_cut_off = deploy_list.is_back_at(history, way.position) and not history.current.is_applied
    if not (is_changed or way.backups or surplus or is_cut_off):
        return Plan([], notes)

    operations, started = Operations(state), goal.scope.covered(goal.converted)
    updated = other_images(started, way.present.revision) if way.present.revision else set()
    claims = sorted({*within_reach(goal.converted, updated, state).claims, *way.backups})
    if options.backup and not is_cut_off and claims:
        # A rollback is a repair, so it goes on if the backup fails.
        operations.add(BackUp("the rollback can change it", claims, is_required=False, is_urgent=True))
    revision = earlier_pods.with_returned(way.present.revision or way.revision, goal.converted, state)
    history = _with_rollback(history, way, revision, number, is_cut_off=is_cut_off)
    operations.add(RecordRollback("so that it can be finished", history, claims))
    if way.proof is not None:
        operations.add(*way.proof.operations(state))
    elif way.backups:
        operations.add(*_restore(state, way))
    demands.stopped = {name_of(each.workload) for each in operations.all if isinstance(each, Stop)}
    operations.add(*lifecycle.stop_in_order("it did not run before", state, {*surplus} - demands.stopped, None))
    operations.add(*change_objects(goal, seen, demands, history.previous))
    operations.tell(*_about_the_others(goal, way, {*demands.stopped, *surplus}))
    images, last_images = state.record.images | _pins_of(way.revision, goal), versions_of(started)
    record = structs.replace(state.record, images=images, last_images=state.record.last_images | last_images)
    operations.store("the services have them now", record)
    operations.add(NoteProgress("it has made its changes", {"is_applied": True, "starts": ()}))
    operations.add(*remove_unused_copies(seen, history.needs))
    operations.add(*([last_wait(goal, demands)] if options.wait else await_start(goal, demands)))
    return Plan(operations.all, notes, history.current.number, image_changes(state, revision), is_verified=options.wait)


def _with_rollback(history: History, way: Return, revision: Revision, number: int, *, is_cut_off: bool) -> History:
    """Return the history with the rollback as its last deploy. A second attempt takes the place of the first."""
    # A stamp stands for one manifest, so a workload that is a mixture of two deploys has none.
    stamps = {
        name: source.stamps[name]
        for source in (way.present, history.entries[way.position])
        for each in source.workloads
        if (name := name_of(each)[1]) in source.stamps and each in revision.documents
    }
    entry = Entry(revision.pack(), stamps=stamps, starts=tuple(sorted(way.names)))
    if is_cut_off:
        current = history.current
        entry = replace(entry, number=current.number, steps_back=current.steps_back)
        return replace(history, current=replace(entry, has_restored=current.has_restored and not way.backups))
    entry = replace(entry, number=number, steps_back=len(history.entries) - way.position)
    return deploy_list.with_deploy(history, way.present, entry)


def _restore(state: State, way: Return) -> Iterator[Operation]:
    """Yield the operations that stop services and restore the backups.

    Every workload that mounts a restored claim is stopped. So is every one with a newer image than the target's, which
    could otherwise migrate the restored database again over the network.
    """
    newer = other_images(state.workloads, way.revision)
    users = {(user.kind, user.name) for user in users_in(state.workloads, way.backups) if user.claim in way.backups}
    names = [name_of(each) for each in state.workloads if name_of(each) in users or newer & services_of(each)]
    stops = list(lifecycle.stop_in_order("for the restore", state, names, None))
    routes = [route for route in routes_in(state.owned.values()) if route.leads_to_pods]
    # If only a database stops, any site may need it.
    routes = [route for route in routes if any(name == route.service for _, name in names)] or routes
    if routes and any(isinstance(each, Stop) for each in stops):
        hosts = several(list(dict.fromkeys(route.place.host for route in routes)))
        text = f"requests to {hosts} fail until the services run again. The site's `maintenance` shows a page instead"
        yield Tell("", warning(text))
    # A one-off command of `run` may have a newer image too, and would go on migrating the restored data.
    yield EndOneOffs("for the restore", "commands")
    yield from stops
    yield RequireStopped("", "no volume was restored, because a pod may still write to it", STOPPED_HINT)
    yield Restore("--with-data", way.backups)
    yield NoteProgress("so that it is not restored twice", {"has_restored": True})


def _about_the_others(goal: Goal, way: Return, stopped: Collection[ObjectName]) -> Iterator[str]:
    """Yield a warning for each workload and scheduled task that the rollback stops, and does not start again."""
    starting = (each for each in goal.converted.workloads if goal.scope.starts(each.document))
    started = {name_of(document)[1] for each in starting for document in (each.document, *each.cron_jobs)}
    for kind, name in sorted(each for each in stopped if each[1] not in started):
        command = "up -d" if kind in ("Job", CRON_JOB) else f"start {name}"
        yield warning(f"{name} stays stopped, because it has no earlier release. `kybern compose {command}` starts it")


def require_what_they_need(goal: Goal, target: Revision, restored: Collection[str]) -> None:
    """Raise UserError if a server of the target is gone, and returning services or the `restored` claims need it.

    That happens above all after a rename. The old release would look for its database under the old name.
    """
    present = {*images_of(goal.state.workloads), *(goal.scope.chosen or ())}
    gone = [each for each in target.documents if each["kind"] != "Job" and name_of(each)[1] not in present]
    needed = {name for each in goal.converted.workloads if goal.scope.covers(each.document) for name in each.after}
    needed |= {user.name for user in users_in(gone, restored) if user.claim in restored and user.writes}
    if names := sorted(needed.intersection(name_of(each)[1] for each in gone)):
        problem = f"nothing was changed, because that deploy needs {several(names)}, and a rollback adds no service"
        raise UserError(problem, "first bring that back with `up`, after a rename with --rename NEW=OLD")


def left_alone(goal: Goal, target: Revision) -> Iterator[str]:
    """Yield a line for each service or site that differs from the target, and that the rollback does not change."""
    earlier, present = versions_of(target.documents), images_of(goal.state.workloads)
    for workload in goal.state.workloads:
        name = name_of(workload)[1]
        if goal.scope.covers(workload) or any(what_ran.has_pods_of(each, workload) for each in target.workloads):
            continue
        if workload["kind"] == "Job" or has_ended(workload):
            yield f"{name} is a task, and stays as it is."
        elif name in earlier and is_stopped(workload):
            yield f"{name} is stopped, and stays as it is. To roll it back, start it first."
        else:
            yield f"{name} is not rolled back, because that deploy did not have it in this form."
    # The port of a site that is newer than the target cannot be known, and a guess could open another program.
    ports = {
        name_of(each)[1]: {port["containerPort"] for one in containers_of(each) for port in one.get("ports", ())}
        for each in goal.scope.covered(goal.converted)
    }
    for route in routes_in(goal.converted.shared):
        if route.leads_to_pods and route.service in ports and route.port not in ports[route.service]:
            text = f"requests to {route.place.host} go to port {route.port}, which {route.service} did not have then"
            yield warning(f"{text}. If they fail, apply the earlier file")
    servers = [name_of(each)[1] for each in target.documents if each["kind"] != "Job"]
    if gone := [name for name in servers if name not in {*present, *(goal.scope.chosen or ())}]:
        yield f"A rollback adds no service, so {several(gone)} will not run. Apply the earlier file for that."


def _pins_of(target: Revision, goal: Goal) -> dict[str, str]:
    """Return by tag the `TAG@DIGEST` of the services that return, so that the next `up` keeps those."""
    images = (image for name, image in images_of(target.documents).items() if name in (goal.scope.chosen or ()))
    return {image.partition("@")[0]: image for image in images if "@" in image and not image.startswith("localhost/")}
