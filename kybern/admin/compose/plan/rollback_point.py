"""Plans the way back from an update: the exact images that it replaces, and backups of the data that they had."""

from __future__ import annotations

from collections.abc import Collection, Iterator

import msgspec

from kybern.admin.compose import inspected
from kybern.admin.compose.cluster.history import Backups, History, Phase
from kybern.admin.compose.cluster.objects import images_of
from kybern.admin.compose.cluster.revisions import Revision
from kybern.admin.compose.cluster.slots import PREVIOUS
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.conversion import ConvertedProject
from kybern.admin.compose.draft.draft import Draft
from kybern.admin.compose.execute.base import Operation, Tell
from kybern.admin.compose.execute.data import BackUp
from kybern.admin.compose.execute.records import KeepWayBack, NoteBackups
from kybern.admin.compose.images import registry_images
from kybern.admin.compose.images.registry_images import Pins
from kybern.admin.compose.observe.observation import Goal
from kybern.admin.compose.plan.data_at_risk import within_reach
from kybern.admin.compose.plan.sequence import Operations
from kybern.admin.compose.releases.versions import other_images, releases_of
from kybern.admin.reporting import warning
from kybern.formatting import several


def back_up(
    converted: ConvertedProject,
    services: Collection[str],
    state: State,
    *,
    is_required: bool,
    is_urgent: bool = False,
    done: Collection[str] = (),
) -> Iterator[Operation]:
    """Back up what these services' next images can change, unless that is `done`, and name what cannot be."""
    reach = within_reach(converted, services, state)
    for name, why in reach.unprotected.items():
        yield Tell("", warning(f"the volume {name} is not backed up before the update: {why}"))
    if claims := [claim for claim in reach.claims if claim not in done]:
        yield BackUp(f"another image for {several(sorted(services))}", claims, is_required, is_urgent)


def before_update(operations: Operations, draft: Draft, goal: Goal, updated: set[str]) -> None:
    """Back the data up, and note that for the last apply that has succeeded."""
    history, options = operations.history, goal.options
    base = history.entries[history.base]
    covered = goal.scope.covered(goal.converted)
    if base.revision is not None and has_left_current(goal.state) and not other_images(covered, base.revision):
        # This undoes a rollback that has not ended, so the backups from before that stay the way back.
        if options.backup:
            operations.add(*back_up(goal.converted, updated, goal.state, is_required=False))
        return
    kept = _kept_backups(history, goal.state)
    wanted = set(within_reach(goal.converted, updated, goal.state).claims)
    was_used = base.backups.phase == "used"
    if options.backup:
        # The hooks of a broken service fail, and that must not hold up its repair.
        is_repair = _has_failed_image_run(history, goal.state) and wanted <= kept.keys()
        is_required = (options.policy.requires_backups or options.atomic) and not is_repair
        # Services go on writing after a `run` or a failed apply, perhaps for weeks, so each update gets a backup.
        done = set(kept) if goal.scope.idle and was_used else set()
        operations.add(*back_up(goal.converted, updated, goal.state, is_required=is_required, done=done))
        if older := sorted((wanted - done) & kept.keys()):
            event = "`run` first had a new image" if was_used else "the last update, which has not succeeded"
            operations.tell(f"--rollback --with-data restores {several(older)} to before {event}.")
    exact = None
    if base.revision is not None:
        exact = _exactly(base.revision, draft.pins, _at_risk(draft, goal.converted, updated))
    phase: Phase = "used" if was_used or updated & goal.scope.idle else ""
    noting = NoteBackups("for --rollback", history.base, Backups(kept, phase), exact)
    if wanted and options.backup:
        operations.add(noting)
    else:
        operations.note(noting)


def before_edit(operations: Operations, state: State) -> None:
    """For an apply without new images: the way back stays that from the last image."""
    history = operations.history
    if not _kept_backups(history, state):
        operations.note(NoteBackups("no update has followed these backups", history.base, Backups()))
    # After a rollback, or an interrupted apply, the previous entry is not from before the present images.
    is_update = releases_of(history.previous.workloads) != releases_of(history.current.workloads)
    has_backups = bool(history.previous.backups.claims) and history.data_source == PREVIOUS
    if history.current.has_succeeded and is_update and has_backups:
        operations.note(KeepWayBack("no image changes"))


def has_left_current(state: State) -> bool:
    """Whether a rollback has noted its backups and brought other images, and has then failed or was cut off."""
    current = state.history.current
    if current.revision is None or current.backups.phase != "returned":
        return False
    return bool(other_images(state.workloads, current.revision).intersection(images_of(current.workloads)))


def _kept_backups(history: History, state: State) -> dict[str, str]:
    """Once a newer image may have run, a new backup would not have the data of the last successful apply."""
    noted = history.entries[history.base].backups
    return noted.claims if noted.phase == "used" or _has_failed_image_run(history, state) else {}


def _has_failed_image_run(history: History, state: State) -> bool:
    if history.current.has_succeeded or history.previous.revision is None:
        return False
    removed = history.current.workloads if history.current.is_down else []
    return bool(other_images([*removed, *state.workloads], history.previous.revision))


def _at_risk(draft: Draft, converted: ConvertedProject, updated: Collection[str]) -> Collection[str]:
    """The services whose previous images need digests. `kybern apply` gives none to a tag that it only replaces."""
    if draft.pins.policy.pins_images:
        return updated
    images = images_of(each.document for each in converted.workloads)
    return [name for name in updated if images[name].partition("@")[0] == draft.pins.named.get(name)]


def _exactly(revision: Revision, pins: Pins, updated: Collection[str]) -> Revision:
    """The revision with digests for the tags that are about to be replaced. A tag may have moved on the nodes too."""
    documents = revision.documents
    images = images_of(documents)
    exact = {service: pins.exact(service, image) for service, image in images.items() if service in updated}
    known = pins.carried_over(inspected.recorded(documents), exact)
    project = ConvertedProject("", "", [], revision.workloads, ())
    return msgspec.structs.replace(revision, workloads=list(registry_images.pinned(project, exact, known).workloads))
