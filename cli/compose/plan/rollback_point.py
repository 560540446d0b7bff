"""Plans the rollback point of an update: backups of the data, and the digests of the images that it replaces.

The *rollback point* is the deploy to which `--rollback --with-data` returns, together with its backups. `up.py` calls
`before_update` when services get other images or other mounted code. `releases/state_machine.py` decides which deploy
becomes the point, and which of its existing backups stay. This module adds the operations that make new backups and
record them in the history. A rollback, `start` and `restart` use only `back_up`.

An *idle* service is one whose workload the command does not apply, as with `run`. Its one-off pod can migrate data too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import datetime

import msgspec

from cli.compose import inspected
from cli.compose.cluster.objects import images_of
from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.convert.conversion import ConvertedProject
from cli.compose.draft.draft import Draft
from cli.compose.execute.base import Operation, Tell
from cli.compose.execute.data import BackUp
from cli.compose.execute.fingerprints import TakeFingerprints
from cli.compose.execute.records import NoteBackups
from cli.compose.images import registry_images
from cli.compose.images.registry_images import Pins
from cli.compose.observe.observation import Goal
from cli.compose.plan.data_at_risk import within_reach
from cli.compose.plan.sequence import Operations
from cli.compose.releases import state_machine
from cli.compose.releases.state_machine import BackupsNoted
from cli.shared.reporting import warning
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
    """Yield a backup of the claims that these services can change, and a warning for each that cannot be backed up.

    The claims in `done` are left out.
    """
    reach = within_reach(converted, services, state)
    for name, why in reach.unprotected.items():
        yield Tell("", warning(f"the volume {name} is not backed up before the update: {why}"))
    if claims := [claim for claim in reach.claims if claim not in done]:
        yield BackUp(f"another image for {several(sorted(services))}", claims, is_required, is_urgent)


def before_update(operations: Operations, draft: Draft, goal: Goal, updated: set[str], now: datetime) -> None:
    """Add a backup of the data that the `updated` services can change, and record it for the last successful deploy."""
    converted, state, options = goal.converted, goal.state, goal.options
    is_run = bool(updated & goal.scope.idle)
    update = state_machine.decide_update(
        operations.history, state.workloads, goal.scope.covered(converted), now, is_run=is_run
    )
    if update is None:
        operations.add(*back_up(converted, updated if options.backup else (), state, is_required=False))
        return
    kept = update.backups.claims
    wanted = set(within_reach(converted, updated, state).claims if options.backup else ())
    if options.backup:
        # A backup is optional when the update repairs a failed release and the rollback point has backups already. A
        # broken service's backup hooks fail, and that must not block its repair.
        is_repair = update.is_repair and wanted <= kept.keys()
        # Services keep writing after a `run` or a failed deploy, so an update backs up even the claims whose older
        # backups stay the rollback point. Only a further `run` skips those.
        done = set(kept) if goal.scope.idle and update.follows_run else set()
        operations.add(*back_up(converted, updated, state, is_required=not is_repair, done=done))
        if older := sorted((wanted - done) & kept.keys()):
            event = "`run` first had a new image" if update.follows_run else "the last update, which has not succeeded"
            operations.tell(f"--rollback --with-data restores {several(older)} to before {event}.")
    exact = None
    if (revision := operations.history.entries[update.slot].revision) is not None:
        exact = _pin_images(revision, draft.pins, updated)
    noted = BackupsNoted(update.slot, update.backups, exact)
    if wanted:
        operations.add(NoteBackups("for --rollback", noted))
    else:
        operations.note("for --rollback", noted)
    if is_run and wanted and not kept:
        operations.add(TakeFingerprints("to tell whether the command changes them", sorted(wanted)))


def _pin_images(revision: Revision, pins: Pins, updated: Collection[str]) -> Revision:
    """Return the revision with the `updated` services' tags pinned to digests. A tag may move before a rollback."""
    documents = revision.documents
    images = images_of(documents)
    exact = {service: pins.exact(service, image) for service, image in images.items() if service in updated}
    known = pins.carried_over(inspected.recorded(documents), exact)
    project = ConvertedProject("", "", [], revision.workloads, ())
    return msgspec.structs.replace(revision, workloads=list(registry_images.pinned(project, exact, known).workloads))
