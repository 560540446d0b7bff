"""Plans the backup before an update, and the update's entry in the project's history.

`up.py` calls `record_deploy`. `start` and `restart` use only `back_up`. An *idle* service is one whose workload the
command does not apply, as with `run`. Its one-off pod can migrate data too, so a `run` with a new image gets an entry.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from msgspec import structs

from cli.compose import inspected
from cli.compose.cluster.history import Entry, History
from cli.compose.cluster.objects import ObjectName, images_of, name_of
from cli.compose.cluster.revisions import Revision, Stamp
from cli.compose.cluster.rollout import pending
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.execute.base import Operation, Tell
from cli.compose.execute.data import BackUp
from cli.compose.images import registry_images
from cli.compose.images.registry_images import Pins
from cli.compose.observe.observation import Goal
from cli.compose.ownership import Document
from cli.compose.plan import what_ran
from cli.compose.plan.data_at_risk import within_reach
from cli.compose.releases import deploy_list
from cli.compose.releases.versions import releases_of
from cli.shared.reporting import warning
from kybern.formatting import several


def back_up(
    converted: ConvertedProject,
    services: Collection[str],
    state: State,
    *,
    is_required: bool,
    done: Collection[str] = (),
) -> Iterator[Operation]:
    """Yield a backup of the claims that these services can change, and a warning for each that cannot be backed up.

    The claims in `done` are left out.
    """
    reach = within_reach(converted, services, state)
    for name, why in reach.unprotected.items():
        yield Tell("", warning(f"the volume {name} is not backed up before the update: {why}"))
    if claims := [claim for claim in reach.claims if claim not in done]:
        yield BackUp(f"another release of {several(sorted(services))}", claims, is_required)


def before_update(goal: Goal, updated: Collection[str], history: History) -> Iterator[Operation]:
    """Yield the backup before the `updated` services get other images. `history` has this deploy as its last."""
    state, before = goal.state, goal.state.history.previous.backups
    # A broken service's backup hooks fail. That must not block its repair if the last update has saved the same claims.
    is_saved = all(map(before.get, within_reach(goal.converted, updated, state).claims))
    is_repair = is_saved and any(map(pending, state.workloads))
    # A further `run` needs no backup. The second attempt at an update gets one, because services have gone on writing.
    done = history.previous.backups if goal.scope.idle else ()
    yield from back_up(goal.converted, updated, state, is_required=not is_repair, done=done)


def record_deploy(
    goal: Goal,
    revision: Revision,
    stamps: Mapping[str, Stamp],
    number: int,
    pins: Pins,
    *,
    updated: set[str],
    changes: bool,
) -> History:
    """Return the history with this deploy as its last. `changes` says whether it changes a service.

    A command that repeats the last deploy, or changes no service, gets no entry of its own. It would otherwise become
    the deploy that `--rollback` undoes.
    """
    history = goal.state.history
    current = history.current
    releases = releases_of(goal.scope.covered(goal.converted))
    tried = tuple(
        " ".join((releases[name][0], *sorted(releases[name][1]))) for name in sorted(updated & goal.scope.idle)
    )
    entry = replace(current, packed=revision.pack(), stamps=stamps, is_down=False, starts=())
    if goal.scope.idle and (current.is_down or history.unfinished):
        # A `run` neither finishes that deploy nor brings the project up.
        entry, is_new = current, bool(updated) and tried != current.tried
    elif current.has(revision) and not goal.scope.idle:
        entry, is_new = replace(entry, packed=current.packed), bool(updated) and current.is_applied
    else:
        is_new = changes or (bool(updated) and (not tried or tried != current.tried))
    # The services are as the file has them, so an unfinished rollback to other pods was given up.
    if not is_new and not goal.scope.idle and current.steps_back and not current.is_applied:
        is_given_up = _templates(revision.documents) != _templates(current.workloads)
        if is_given_up and not current.has_restored:
            resumed = replace(history.previous, packed=entry.packed, stamps=stamps, backups={})
            return replace(history, current=resumed, earlier=history.earlier[:-1])
        is_new = is_given_up
    if not is_new and current != Entry():
        return replace(history, current=replace(entry, tried=() if changes and not goal.scope.idle else entry.tried))
    left = what_ran.present_entry(goal.state) if is_new else current
    if left.revision is not None:
        left = replace(left, packed=_pin_images(left.revision, pins, updated).pack())
    is_down = entry is current and current.is_down
    entry = Entry(entry.packed, number, is_down=is_down, stamps=entry.stamps, tried=() if changes else tried)
    return deploy_list.with_deploy(history, left, entry)


def _templates(workloads: Iterable[Document]) -> dict[ObjectName, Document]:
    return {name_of(each): each["spec"]["template"] for each in workloads if each["kind"] != "Job"}


def _pin_images(revision: Revision, pins: Pins, updated: Collection[str]) -> Revision:
    """Return the revision with the `updated` services' tags pinned to digests. A tag may move before a rollback."""
    documents = revision.documents
    images = images_of(documents)
    exact = {service: pins.exact(service, image) for service, image in images.items() if service in updated}
    known = pins.carried_over(inspected.recorded(documents), exact)
    project = ConvertedProject("", "", [], revision.workloads, ())
    return structs.replace(revision, workloads=list(registry_images.pinned(project, exact, known).workloads))
