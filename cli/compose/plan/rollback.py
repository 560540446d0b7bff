"""Plans a rollback to an earlier deploy, with or without restoring its data.

`verbs/rollback.py` first calls `choose_target`, which picks an entry of the project's history. The history keeps its
entries in *slots* such as `current` and `previous`, and each has a *revision*: the manifests that its deploy applied.
`plan_rollback` then runs the guards, and orders these steps:

1. Deal with the data. `--with-data` stops the writers and restores the target's backups. An automatic rollback with a
   *proof* stops the new pods and checks that no file has changed (`untouched.py`). A plain rollback backs up the data
   that the older images can change.
2. Apply the revision's objects (`objects.py`), and wait for the services if the options ask for that.
3. Make the target the history's current entry.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from cli.compose.cluster.history import Entry, History
from cli.compose.cluster.objects import WORKLOADS, ObjectName, images_of, name_of, services_of
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.slots import CURRENT, PREVIOUS
from cli.compose.cluster.state import State
from cli.compose.convert.https.ingresses import routes_in
from cli.compose.draft.options import ApplyOptions
from cli.compose.execute.base import Plan, Tell
from cli.compose.execute.data import Restore
from cli.compose.execute.data_backups import STOPPED_HINT
from cli.compose.execute.pods import EndOneOffs, RequireStopped, Stop
from cli.compose.execute.records import ChangeHistory, NoteBackups, Return
from cli.compose.notes import Weight
from cli.compose.observe.observation import Goal, Observed
from cli.compose.plan import lifecycle, rollback_point
from cli.compose.plan.guards.demands import check_goal
from cli.compose.plan.objects import change_objects, last_wait, remove_unused_copies
from cli.compose.plan.sequence import Operations
from cli.compose.plan.untouched import Proof
from cli.compose.plan.up import copy_data, image_changes, record_of
from cli.compose.releases import state_machine
from cli.compose.releases.state_machine import BackupsNoted, PhaseChanged, Succeeded
from cli.compose.releases.versions import other_images, versions_of
from cli.shared.reporting import warning
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.compose.deploys import Journal
from kybern.claims.users import users_in
from kybern.errors import UserError
from kybern.formatting import claim_argument, several


@dataclass(frozen=True)
class Target:
    """The deploy that a rollback returns to.

    `slot` is empty for one of the earlier deploys that only `--to` reaches.
    """

    entry: Entry
    revision: Revision
    slot: str


def choose_target(state: State, journal: Journal, options: ApplyOptions) -> Target:
    """Return the deploy that a rollback with these options returns to.

    Raises UserError if there is none, or if `--with-data` is given and it has no backups.
    """
    history = state.history
    if options.to:
        return _numbered(history, journal, options.to)
    slot = state_machine.point_slot(history) if options.restore else PREVIOUS
    # A rollback may be killed after it has swapped `current` and `previous`. Typing it again must then finish it, by
    # targeting `current`. Targeting `previous` would undo it.
    cut_off = journal.unfinished
    if not options.restore and cut_off and "--rollback" in cut_off.command.arguments:
        slot = CURRENT if cut_off.revision == history.current.number else slot
    entry = history.entries[slot]
    if entry.revision is None:
        raise UserError(f"nothing was changed: the namespace {state.namespace} has no earlier apply of {state.project}")
    if options.restore and not entry.backups.claims:
        volumes = (claim_argument(state.namespace, claim) for claim in sorted(state.record.claims))
        lists = [f". `kybern backup volume list {each}` shows the other backups of that volume" for each in volumes]
        raise UserError(
            "nothing was changed, because no backup was made when the project last got another image",
            "--rollback alone leaves the data as it is" + "".join(lists[:1]),
        )
    return Target(entry, entry.revision, slot)


def _numbered(history: History, journal: Journal, number: int) -> Target:
    kept = {each.number: entry for each in journal.deploys if (entry := history.numbered(each.revision))}
    entry = kept.get(number)
    if entry is None or entry.revision is None:
        hint = f"it can name {', '.join(map(str, kept))}; see `kybern compose history`" if kept else ""
        raise UserError(f"nothing was changed: --to {number} is not a successful deploy that is still kept", hint)
    slot = next((slot for slot, each in history.entries.items() if each == entry), "")
    return Target(entry, entry.revision, slot)


def plan_rollback(
    goal: Goal, seen: Observed, target: Target, backups: Mapping[str, Backup], number: int, proof: Proof | None = None
) -> Plan:
    """Return the plan of a rollback, which is recorded as deploy `number`. Raises BlockedError.

    `backups` are those to restore, by claim. With a `proof`, the plan goes on only if no data has changed.
    """
    state, options = goal.state, goal.options
    demands = check_goal(goal, seen)
    operations = Operations(state, has_recovered=seen.has_recovered)
    noted = target.entry.backups
    names = several(sorted(noted.claims))
    is_update = (
        options.backup
        and not options.restore
        and state_machine.counts_as_update(operations.history, target.entry, is_numbered=bool(options.to))
    )
    if proof is not None:
        operations.add(*proof.operations(state))
        demands.stopped = {name_of(each.workload) for each in operations.all if isinstance(each, Stop)}
    elif backups:
        demands.stopped = _restore(operations, state, target, backups)
        _tell_of_left_stopped(operations, goal, demands.stopped)
    elif options.restore:
        operations.tell(f"The data in {names} has been restored already, and stays as it is.")
    else:
        _back_up(operations, goal, target, is_update=is_update)
        if noted.claims and not state_machine.is_restored(target.entry, ()):
            operations.tell(f"The data in {names} stays as it is. --rollback --with-data restores it too.")
    record = copy_data(operations, goal, seen, record_of(goal, goal.converted, _pins_of(target.revision)))

    returning = state_machine.return_to(
        state.history, target.entry, target.slot, number, restores=options.restore, keeps_backups=is_update
    )
    is_current_already = state.history.current.has(target.revision)
    final = operations.history if is_current_already else returning.after(operations.history)
    operations.add(*change_objects(goal, seen, demands, final.previous))
    changes_objects = bool(goal.removals.outdated) or any(each.changes for each in demands.steps.values())
    if not options.restore and not changes_objects:
        operations.tell(
            "Nothing is rolled back, because that apply is what runs. For an earlier one, add --to with its number "
            "from `kybern compose history`."
        )
    operations.store("the services have them now", record)
    if options.wait:
        # This wait keeps the project's lock, because the history is written after it.
        operations.add(replace(last_wait(goal, demands), keeps_lock=True))
    # The history changes last. If it changed first, repeating an interrupted rollback would redeploy the release that
    # it was undoing.
    if not is_current_already:
        operations.add(Return("for a further --rollback", returning))
    operations.note("for a further --rollback", Succeeded())
    operations.add(*remove_unused_copies(seen, operations.history.needs))
    notes = [note for note in demands.notes if note.weight is Weight.DATA or note in goal.converted.notes]
    images = image_changes(state, target.revision)
    return Plan(operations.all, notes, final.current.number, images, is_verified=options.wait)


def _restore(operations: Operations, state: State, target: Target, backups: Mapping[str, Backup]) -> set[ObjectName]:
    """Add the operations that stop services and restore the backups. Returns the workloads and CronJobs that it stops.

    Every workload that mounts a restored claim is stopped. So is every one with a newer image than the target's, which
    could otherwise migrate the restored database again over the network.
    """
    newer = other_images(state.workloads, target.revision)
    users = {(user.kind, user.name) for user in users_in(state.workloads, backups) if user.claim in backups}
    names = [name_of(each) for each in state.workloads if name_of(each) in users or newer & services_of(each)]
    stops = list(lifecycle.stop_in_order("for the restore", state, names, None))
    routes = [route for route in routes_in(state.owned.values()) if route.leads_to_pods]
    # If only a database stops, any site may need it.
    routes = [route for route in routes if any(name == route.service for _, name in names)] or routes
    if routes and any(isinstance(each, Stop) for each in stops):
        hosts = several(list(dict.fromkeys(route.place.host for route in routes)))
        text = f"requests to {hosts} fail until the services run again. The site's `maintenance` shows a page instead"
        operations.add(Tell("", warning(text)))
    operations.add(
        # A one-off command of `run` may have a newer image too, and would go on migrating the restored data.
        EndOneOffs("for the restore", "commands"),
        *stops,
        RequireStopped("", "no volume was restored, because a pod may still write to it", STOPPED_HINT),
        Restore("--with-data", backups),
        ChangeHistory("so that it is not restored twice", PhaseChanged(target.slot, "restored")),
    )
    return {name_of(each.workload) for each in stops if isinstance(each, Stop)}


def _tell_of_left_stopped(operations: Operations, goal: Goal, stopped: set[ObjectName]) -> None:
    """Add a warning for each service that was stopped for the restore, and that the earlier deploy does not have.

    Such a service, for example one of a profile, stays stopped because it might migrate the restored data again.
    """
    returning = {name_of(each.document) for each in goal.converted.workloads}
    services = {(kind, name) for kind, name in stopped if kind in WORKLOADS}
    for _, name in sorted(services - returning - set(goal.removals.outdated)):
        text = f"{name} stays stopped, because the earlier apply lacks it. `kybern compose start {name}` starts it"
        operations.add(Tell("", warning(text)))


def _back_up(operations: Operations, goal: Goal, target: Target, *, is_update: bool) -> None:
    """Add a backup before a rollback without the data, since an older image can damage data too.

    A rollback is a repair, so it continues if the backup fails. With `is_update`, the backup becomes the rollback
    point.
    """
    before = goal.state.record.last_images | versions_of(goal.state.workloads)
    services = [name for name, image in versions_of(target.revision.documents).items() if before.get(name) != image]
    if goal.state.workloads:
        with_other_code = other_images(goal.state.workloads, target.revision) & goal.converted.services
        services = sorted({*services, *with_other_code})
    if goal.options.backup:
        operations.add(*rollback_point.back_up(goal.converted, services, goal.state, is_required=False, is_urgent=True))
    if is_update:
        history, workloads = goal.state.history, goal.state.workloads
        kept = state_machine.backups_before_return(history, workloads, is_numbered=bool(goal.options.to))
        if kept.claims:
            operations.tell(f"--rollback --with-data restores {several(sorted(kept.claims))} to before the update.")
        operations.add(NoteBackups("for --rollback --with-data", BackupsNoted(CURRENT, kept)))


def _pins_of(revision: Revision) -> dict[str, str]:
    """Return by tag the `TAG@DIGEST` to record after a rollback to a revision, so that the next `up` keeps those."""
    images = images_of(revision.documents).values()
    pins = {image.partition("@")[0]: image for image in images if "@" in image and not image.startswith("localhost/")}
    return {tag: pin for tag, pin in revision.record.images.items() if tag not in images} | pins
