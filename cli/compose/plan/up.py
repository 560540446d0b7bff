"""Plans `up`, and the objects that `run` and `cp` need. Pure.

`verbs/up.py` calls `plan_up` once the images are known and the cluster has been read. Its inputs are the *draft* (the
converted project with its exact images), the *goal* (the manifests to apply, the project's present state and the
command's options), and `seen` (the facts that `observe/` has read for that goal). The guards run first, and may refuse
the deploy. The plan then has these parts:

1. Back up the data that new images can change.
2. Tag the uploaded images, store the project's *record* (its decisions about mounts and images), and fill new claims.
3. Enter the backups and the deploy's manifests, called its *revision*, in the project's history.
4. Create, change and delete the objects (`objects.py`).
5. Mark the revision as applied, and delete the copies of mounted files that nothing needs.
6. Wait until the new containers run, as Docker does, or until they are healthy.

An *idle* service gets its Secrets and claims but no workload, as the service of a `run` does.
docs/design/compose-plans.md says what a kill after each step leaves.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from msgspec import structs

from cli.compose import naming
from cli.compose.cluster.objects import POLICY, name_of
from cli.compose.cluster.revisions import Revision, Stamp
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.ingresses import with_maintenance_of
from cli.compose.draft import partial_apply, support
from cli.compose.draft.draft import Draft
from cli.compose.execute.base import Plan
from cli.compose.execute.data import Fill, NoteFiles, SendFiles
from cli.compose.execute.records import ForgetSavedRecord, NameImages, NoteProgress, RecordDeploy
from cli.compose.load.definitions import fields_of
from cli.compose.load.project import Project
from cli.compose.mounted import Record
from cli.compose.observe import claim_sources
from cli.compose.observe.dry_runs import Action
from cli.compose.observe.observation import Goal, Observed
from cli.compose.ownership import Document
from cli.compose.plan import rename_or_copy, rollback_point, untouched
from cli.compose.plan.data_at_risk import find_new_images, updated_services, within_reach
from cli.compose.plan.guards.demands import Demands, check_goal
from cli.compose.plan.objects import await_start, change_objects, last_wait, remove_unused_copies
from cli.compose.plan.sequence import Operations
from cli.compose.releases.versions import short, versions_of
from cli.shared.writers import is_stopped


def plan_up(draft: Draft, goal: Goal, seen: Observed, number: int, uploaded: Sequence[str] = ()) -> Plan:
    """Return the plan of an `up`, which is recorded as deploy `number`. Raises BlockedError.

    The `uploaded` images are in the cluster under temporary names, and the plan gives them their real ones.
    """
    converted, state, scope = goal.converted, goal.state, goal.scope
    demands = check_goal(goal, seen)
    without_idle = partial_apply.limit_to(converted, state, (scope.chosen or converted.services) - scope.idle)
    pins = draft.pins.to_record(draft.converted, converted)
    revision = Revision.of(replace(without_idle, record=structs.replace(without_idle.record, images=pins)))
    # A stamp has the digests by which the next deploy tells whether the user has edited a workload.
    stamps = draft.stamps(without_idle)
    new_images = find_new_images(draft, converted)
    updated = updated_services(draft, converted) | (new_images.keys() - scope.idle)
    run_only_images = {service: image for service, image in new_images.items() if service not in updated}
    changes = _changes_services(goal, demands, stamps)
    history = rollback_point.record_deploy(goal, revision, stamps, number, draft.pins, updated=updated, changes=changes)
    operations = Operations(state)
    if goal.options.backup:
        operations.add(*rollback_point.before_update(goal, updated, history))
        # A new service that only `run` starts is not an update. Its data is still backed up before each image's first
        # use.
        untried = [
            service for service, image in run_only_images.items() if state.record.run_images.get(service) != image
        ]
        operations.add(*rollback_point.back_up(converted, untried, state, is_required=False))
    if uploaded:
        operations.add(NameImages("a dry run does not build", uploaded))
    record = _record_of(goal, without_idle, pins)
    rules = max(record.rules, support.rules_needed(without_idle, converts_anew=draft.converts_anew(without_idle)))
    record = structs.replace(record, rules=rules, run_images=record.run_images | run_only_images)
    record = rename_or_copy.take_data(operations, goal, demands, record)
    record = _copy_data(operations, goal, seen, record)
    self_reverting = auto_rollback_services(draft.project)
    if (goal.options.atomic or self_reverting) and not scope.idle and history.current.number == number:
        operations.add(*untouched.before_update(goal, updated))

    at_risk = [c for c in within_reach(converted, updated, state).claims if c not in history.previous.backups]
    if history != state.history or at_risk:
        operations.add(RecordDeploy("for --rollback", history, at_risk))
    if not history.current.packed:
        operations.tell("The project's configs and secrets are too large to be kept for a later --rollback.")
    operations.add(*change_objects(goal, seen, demands, history.previous))
    record = rename_or_copy.finish(operations, goal, record)
    operations.store("the services have them now", record)
    # After an unfinished deploy, all services with `failure_action: rollback` count, changed or not: the command that
    # changed them may have been killed before it could roll them back.
    at_stake = (
        self_reverting if state.history.unfinished and not scope.idle else self_reverting & demands.changed_workloads
    )
    may_go_back = goal.options.atomic or bool(at_stake)
    waits = goal.options.wait or may_go_back
    ending = [last_wait(goal, demands, may_go_back=may_go_back)] if waits else list(await_start(goal, demands))
    # A deploy that may be rolled back stays unfinished during its wait, so that it is if the command is typed again.
    operations.add(*ending if may_go_back else ())
    if not history.current.is_applied and not (scope.idle and state.history.unfinished):
        operations.add(NoteProgress("it has made its changes", {"is_applied": True}))
    operations.add(*remove_unused_copies(seen, {*revision.needs, *history.needs}))
    operations.add(*() if may_go_back else ending)
    changed_images = image_changes(state, revision)
    return Plan(operations.all, demands.notes, history.current.number, changed_images, is_verified=waits)


def _changes_services(goal: Goal, demands: Demands, stamps: Mapping[str, Stamp]) -> bool:
    """Return whether the deploy changes anything but maintenance. For a `run`, only workloads count."""
    if goal.scope.idle:
        return bool(demands.changed_workloads)
    changed = {name for name, step in demands.steps.items() if step.changes} - goal.converted.rehashed
    changed -= {*demands.repeated, *(name for name, step in demands.steps.items() if step.action is Action.RUN_AGAIN)}
    # `start` is no deploy, so neither is an `up` that only starts a service again.
    stopped = changed.intersection(name_of(each) for each in goal.state.workloads if is_stopped(each))
    changed -= {name for name in stopped if not demands.steps[name].replaces_pods}
    changed -= {name_of(each) for each in goal.converted.shared if _only_switches_maintenance(each, goal.state)}
    current = goal.state.history.current
    is_edited = any(name not in stamps or stamps[name].source != old.source for name, old in current.stamps.items())
    # Stored (0.6.0): later versions generate other policies from the same file, and other Services than 0.4.0. That
    # must not count as a deploy, which `--rollback` would then undo.
    if not is_edited:
        changed = {name for name in changed if name[0] != POLICY}
    if not current.number and not is_edited:
        changed = {name for name in changed if name[0] != "Service"}
    return bool(goal.removals.outdated or changed)


def _only_switches_maintenance(document: Document, state: State) -> bool:
    """Return whether an Ingress differs from its last manifest only in its maintenance mode.

    Such a change is not recorded as a new deploy. Otherwise `--rollback` would only end the maintenance, and keep the
    broken release for which it was turned on.
    """
    last = state.last_manifests.get(name_of(document)) if document["kind"] == "Ingress" else None
    return last is not None and document != last and with_maintenance_of(document, last) == last


def _record_of(goal: Goal, applied: ConvertedProject, pins: dict[str, str]) -> Record:
    """Return the project's record after a deploy, with its image pins and each service's last image.

    `applied` lacks the workloads that the goal only prepares for a `run`.
    """
    record = goal.mounted.record.updated(Record(copied=goal.mounted.copied))
    started = versions_of(workload.document for workload in applied.workloads)
    prepared = versions_of(workload.document for workload in goal.converted.workloads)
    # A `run` also updates the last image of a service that is down. Only the first backup is from before that image, so
    # a later command must not see it as new again.
    last = {service: prepared.get(service, image) for service, image in record.last_images.items()} | started
    absent = applied.services - started.keys()
    return structs.replace(
        record,
        images=pins,
        renamed_to="",
        last_images={service: image for service, image in last.items() if service in applied.services},
        last_mounts={service: mounts for service, mounts in record.last_mounts.items() if service in absent},
        run_images={service: image for service, image in record.run_images.items() if service in absent},
    )


def _copy_data(operations: Operations, goal: Goal, seen: Observed, final: Record) -> Record:
    """Add the operations that record the mounts and then fill the new claims. Returns the record to store at the end.

    The record is stored before a copy begins, so that it also lists a copy that is interrupted.

    Until the workloads are applied, the stored record keeps the services' old images and mounts. Otherwise, after a
    kill, the next `up` would detect neither an update nor a changed mount in a service that is down.
    """
    before = goal.mounted.record
    record = structs.replace(final, last_images=before.last_images, last_mounts=before.last_mounts)
    record = claim_sources.record_after(record, goal.converted, seen.copies, done=False)
    operations.store("later applies need them", record)
    if goal.state.saved is not None:
        operations.add(ForgetSavedRecord("the namespace has it again"))
    for update in seen.updates:
        if update.changes or update.deletions:
            operations.add(SendFiles("changed on this computer", update))
        else:
            operations.add(NoteFiles("to tell later changes", update))
    for copy in seen.copies:
        operations.add(Fill("the volume is new", copy, goal.converted))
    operations.store("the new volumes are complete", claim_sources.record_after(record, goal.converted, seen.copies))
    return claim_sources.record_after(final, goal.converted, seen.copies)


def image_changes(state: State, revision: Revision) -> list[str]:
    """Return a line for `kybern compose history` about each service that is new or gets another image."""
    before = state.record.last_images | versions_of(state.workloads)
    lines = []
    for service, image in versions_of(revision.documents).items():
        if service not in before:
            lines.append(f"{service}: {short(image)}")
        elif before[service] != image:
            lines.append(f"{service}: {short(before[service])} -> {short(image)}")
    return lines


def auto_rollback_services(project: Project) -> set[str]:
    """Return the DNS labels of the services with `failure_action: rollback`."""
    settings = {name: fields_of(project, name).section("deploy").section("update_config") for name in project.services}
    return {naming.label(name) for name, update in settings.items() if update.text("failure_action") == "rollback"}
