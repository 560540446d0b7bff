"""The state machine that decides to which release a rollback returns, and with which backups. Pure.

Its state is a project's `History`. Each entry of that is one deploy, and sits in a slot:

    slot      holds
    --------  -----------------------------------------------------------------------------------------------
    current   the last deploy, which may have failed
    previous  the last deploy before that one that has succeeded. `--rollback` returns to it
    way-back  the deploy from before the present images, once edits without new images have taken `previous`
    earlier   further deploys that have succeeded, for `--to`

The *rollback point* is the entry to which `--rollback --with-data` returns, together with its backups. Those were made
when the entry was about to be left. Their *phase* says what has happened to the claims since:

    phase     meaning                                             the next update
    --------  --------------------------------------------------  -----------------------------------------------
    none      The entry has been left for newer images,           makes its own backups the point, unless a
              or it has no backups                                failed release has run since these were made
    used      `run` has had a newer image on the claims           keeps these backups until `hold_until`,
                                                                  because its own may be migrated already
    returned  A rollback has come back to the entry without       makes its own backups the point, unless it
              the data, or has begun to leave it                  only undoes that unfinished rollback
    restored  The claims have got the backups, and no newer       ends this phase
              image has run since

Only these events change a history:

    event           when                                          what it changes
    --------------  --------------------------------------------  -----------------------------------------------
    BackupsNoted    before the images of an update or a `run`     The last good entry gets backups and a phase
    PointSetApart   before an edit pushes the point out           `previous` is copied to `way-back`
    Begun           before a deploy changes an object             `current` is the new deploy, and unfinished.
                                                                  The old one is `previous` if it had succeeded
    Succeeded       at the end of a deploy, or when a later       `current` has succeeded
                    command finds it healthy
    Failed          a later command finds that a deploy for       `current` is unfinished again
                    which nobody has waited has never worked
    RunWasHarmless  after a `run` that has changed no file        `hold_until` of `current` is over
    PhaseChanged    after a restore, and before the next deploy   Backups are `restored`, or no longer so
    Returned        at the end of a rollback                      The target is `current`, as with `Begun`
    TakenDown       `down` has removed the workloads              `current` says so, and has no stamps

They keep these invariants, which tests/unit/cli/compose/test_state_machine.py checks:

1. Only a deploy that has succeeded leaves `current` for another slot. Otherwise two crashing releases would make the
   first of them the point, with the rows that it has damaged.
2. The point is never newer than the first run of an image that it lacks, until the old release has shown that it
   copes with the data. Otherwise the old image would get migrated data.
3. An edit without new images does not move the point. Otherwise a changed variable would make the old data
   unreachable.
4. Restored backups are not restored a second time, which would give up all that was written since.
5. The slots are written in an order in which a kill between two writes loses no entry that a repeated command needs.

Mounted code counts as an image here (`versions.py`), and maintenance is no part of a release.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import ClassVar

from cli.compose.cluster.history import Backups, Entry, History, Phase
from cli.compose.cluster.objects import ObjectName, images_of, name_of, services_of
from cli.compose.cluster.revisions import MAX_PACKED_BYTES, Revision, Stamp
from cli.compose.cluster.slots import CURRENT, EARLIER, PREVIOUS, WAY_BACK
from cli.compose.ownership import Document
from cli.compose.releases.versions import other_images, releases_of
from cli.shared.writers import is_stopped
from kybern import struct
from kybern.claims.users import has_ended

MAX_EARLIER = 10
# After a `run` with a newer image, the backups from before it stay the rollback point for this long. If the old release
# is still serving by then, it evidently copes with whatever the `run` did to the data, and restoring those backups
# would discard a day of writes for nothing.
_RUN_HOLDS = timedelta(days=1)

# --- events


class Event(ABC):
    """A change to a project's history. `description` is the line that a dry run prints for it."""

    description: ClassVar[str]

    @abstractmethod
    def after(self, history: History) -> History:
        """Return the changed history."""

    def write_order(self, history: History) -> Sequence[str]:
        """Return the order in which to write the slots' Secrets.

        An entry that moves is written to its new slot before its old slot is overwritten, so a kill between two writes
        does not lose it.
        """
        return EARLIER, PREVIOUS, CURRENT, WAY_BACK


@dataclass(frozen=True)
class BackupsNoted(Event):
    """Replaces the backups that are recorded for the entry in a slot."""

    slot: str
    backups: Backups
    # If given, this replaces the entry's revision. It has the same manifests, with image tags pinned to digests.
    exact: Revision | None = None
    description = "the backups would be recorded"

    def after(self, history: History) -> History:
        entry = history.entries[self.slot]
        if entry == Entry():
            return history
        if self.exact is not None and not entry.has(self.exact):
            entry = replace(entry, packed=self.exact.pack())
        return history.with_entry(self.slot, replace(entry, backups=self.backups if self.backups.claims else Backups()))


@dataclass(frozen=True)
class PointSetApart(Event):
    """Copies the `previous` entry and its backups to `way-back`, before a deploy without new images overwrites it."""

    description = "the state before the last update would be kept"

    def after(self, history: History) -> History:
        current = replace(history.current, way_back=history.previous.mark)
        return replace(history, current=current, way_back=history.previous)

    def write_order(self, history: History) -> Sequence[str]:
        return WAY_BACK, CURRENT


@dataclass(frozen=True)
class Begun(Event):
    """Records the start of a deploy: it becomes `current`, and is unfinished.

    A deploy that repeats the current one, or only `amends` it without changing a service, updates that entry in place.
    Otherwise it would push the real previous release out of `previous`.
    """

    revision: Revision
    stamps: Mapping[str, Stamp]
    number: int
    amends: bool = False
    has_new_images: bool = False
    description = "this apply would be recorded"

    def after(self, history: History) -> History:
        current = replace(history.current, is_down=False, stamps=self.stamps)
        if history.current.has(self.revision):
            return replace(history, current=current)
        if self.amends:
            return replace(history, current=replace(current, packed=self.revision.pack()))
        way_back = "" if self.has_new_images else current.way_back
        return _push(history, Entry(self.revision.pack(), stamps=self.stamps, way_back=way_back, number=self.number))


@dataclass(frozen=True)
class Succeeded(Event):
    """Marks the current deploy as successful, so that a later rollback can return to it."""

    description = "the apply would count as a success"

    def after(self, history: History) -> History:
        return replace(history, current=replace(history.current, has_succeeded=True, is_down=False))


@dataclass(frozen=True)
class Failed(Event):
    """Marks the current deploy as unfinished again, once `failed_releases.py` has found that it never worked."""

    description = "the last apply would count as failed"

    def after(self, history: History) -> History:
        return replace(history, current=replace(history.current, has_succeeded=False))


@dataclass(frozen=True)
class RunWasHarmless(Event):
    """Records that a `run` with a newer image has changed no file.

    The next update then makes its own backups the rollback point, instead of keeping those from before the `run`.
    `claims` has the ids of those backups; if the current entry has others by now, nothing changes.
    """

    claims: Mapping[str, str]
    description = "the `run` would count as one that has changed no data"

    def after(self, history: History) -> History:
        backups = history.current.backups
        if backups.phase != "used" or backups.claims != self.claims:
            return history
        return replace(history, current=replace(history.current, backups=struct.replace(backups, hold_until=0)))


@dataclass(frozen=True)
class PhaseChanged(Event):
    """Sets the phase of an entry's backups: `restored` after a restore, and none once the data may change again."""

    slot: str
    phase: Phase
    description = "the state of the restored data would be recorded"

    def after(self, history: History) -> History:
        return history.with_entry(self.slot, _in_phase(history.entries[self.slot], self.phase))


@dataclass(frozen=True)
class Returned(Event):
    """Makes an earlier deploy the current one, at the end of a rollback.

    The deploy that was current becomes `previous` if it had succeeded, so a second rollback undoes the first.
    """

    entry: Entry
    # Whether the entry that stops being current keeps its backups. It does only if they were noted for this rollback.
    keeps_backups: bool
    # The slot that `entry` comes from, or empty. The revision in that slot may differ from the entry's, because a
    # rollback leaves out the ports and routes that it must not reopen.
    slot: str
    description = "the earlier apply would be recorded as the current one"

    def after(self, history: History) -> History:
        left = _in_phase(history.current, "") if self.keeps_backups else replace(history.current, backups=Backups())
        return _push(replace(history, current=left), self.entry)

    def write_order(self, history: History) -> Sequence[str]:
        # A plain rollback swaps `current` and `previous`, and a kill between the two writes loses one entry. So
        # `current` is written first: if the target were the one lost, repeating the rollback would redeploy the release
        # that it was undoing.
        # For any other target, `previous` is written first. In both cases `earlier` comes after `current`, because
        # adding an entry to `earlier` may push the target out of it.
        if self.slot == PREVIOUS or history.previous.has(self.entry.revision):
            return CURRENT, PREVIOUS, EARLIER, WAY_BACK
        return PREVIOUS, CURRENT, EARLIER, WAY_BACK


@dataclass(frozen=True)
class TakenDown(Event):
    """Records that `down` has deleted the workloads.

    From then on, only the current entry says which ports and routes led to the services.
    """

    # The objects that the project had before `down`. An Ingress of the entry that is not among them was deleted by
    # hand, and is dropped from the entry.
    present: Collection[ObjectName]
    description = "the project would be recorded as down"

    def after(self, history: History) -> History:
        current = history.current
        if current == Entry():
            return history
        if (revision := current.revision) and current.has_succeeded and not current.is_down:
            shared = [each for each in revision.shared if each["kind"] != "Ingress" or name_of(each) in self.present]
            if len(shared) < len(revision.shared):
                current = replace(current, packed=struct.replace(revision, shared=shared).pack())
        return replace(history, current=replace(current, is_down=True, stamps={}))


def _push(history: History, entry: Entry) -> History:
    """Make an entry the current one. The old current entry becomes `previous` if it succeeded, or else is dropped."""
    previous = replace(history.current, is_down=False) if history.current.has_succeeded else history.previous
    earlier = dict(history.earlier)
    if history.previous.packed and history.previous.number not in (0, previous.number, entry.number):
        earlier[history.previous.number] = history.previous.packed
    while len(earlier) > MAX_EARLIER or sum(map(len, earlier.values())) > MAX_PACKED_BYTES:
        del earlier[min(earlier)]
    return History(entry, previous, history.way_back if entry.way_back else Entry(), earlier)


def _in_phase(entry: Entry, phase: Phase) -> Entry:
    return replace(entry, backups=Backups(entry.backups.claims, phase) if entry.backups.claims else Backups())


# --- the rollback point


def last_good_slot(history: History) -> str:
    """Return the slot of the last deploy that has succeeded."""
    return CURRENT if history.current.has_succeeded else PREVIOUS


def point_slot(history: History) -> str:
    """Return the slot of the rollback point."""
    # Backups of the current entry have a phase if a rollback has returned to it or begun to leave it, or if a `run` has
    # used its claims. In those cases the current entry is itself the rollback point.
    if history.current.backups.phase:
        return CURRENT
    return WAY_BACK if history.current.way_back == history.way_back.mark else PREVIOUS


def claims_used_by_run(entry: Entry) -> Collection[str]:
    """Return the claims that a `run` with a newer image than the entry's may have changed."""
    return entry.backups.claims if entry.backups.phase == "used" else ()


def is_restored(entry: Entry, workloads: Sequence[Document]) -> bool:
    """Return whether an entry's backups have been restored, and all services with newer images are still stopped."""
    newer = other_images(workloads, entry.revision) if entry.revision else set()
    suspects = (each for each in workloads if newer & services_of(each))
    return entry.backups.phase == "restored" and all(is_stopped(each) or has_ended(each) for each in suspects)


def _has_failed_release_run(history: History, workloads: Sequence[Document]) -> bool:
    """Return whether an unfinished deploy has changed a workload to other images than the last successful one had."""
    if history.current.has_succeeded or history.previous.revision is None:
        return False
    removed = history.current.workloads if history.current.is_down else []
    return bool(other_images([*removed, *workloads], history.previous.revision))


def _has_left_current(history: History, workloads: Sequence[Document]) -> bool:
    """Return whether an unfinished rollback has already replaced images of the current entry.

    Such a rollback has recorded its backups, and has then failed or been killed.
    """
    current = history.current
    if current.revision is None or current.backups.phase != "returned":
        return False
    return bool(other_images(workloads, current.revision).intersection(images_of(current.workloads)))


# --- a deploy


@dataclass(frozen=True)
class Update:
    """The decision about the rollback point, for a deploy that gives services other images."""

    # The slot of the entry that becomes the rollback point, and the existing backups that it keeps. The update adds new
    # backups only for the claims that these do not cover.
    slot: str
    backups: Backups
    # Whether the existing backups are kept because of a `run`. Otherwise, any are kept because of a failed release.
    follows_run: bool
    # Whether the update replaces a release that has failed.
    is_repair: bool


def end_restored_phase(history: History) -> Iterator[Event]:
    """Yield the events that clear the phase `restored` in `previous` and `way-back`, before any deploy.

    That phase is left by a rollback that restored the data and then failed. The deploy starts newer images on the data
    again, so a later `--rollback --with-data` must restore it again.
    """
    for slot in (PREVIOUS, WAY_BACK):
        if history.entries[slot].backups.phase == "restored":
            yield PhaseChanged(slot, "")


def decide_update(
    history: History, workloads: Sequence[Document], wanted: Sequence[Document], now: datetime, *, is_run: bool
) -> Update | None:
    """Decide which entry and which backups are the rollback point after an update.

    The point must have backups from before any newer image touched the data. So existing backups are kept after a
    failed release and after a recent `run`: a new backup could contain their migrations, or their damage.

    `workloads` are in the cluster, and `wanted` are those of the update. With `is_run`, only a one-off command gets the
    new images. Returns None if the update undoes an unfinished rollback, whose backups then stay the point.
    """
    slot = last_good_slot(history)
    good = history.entries[slot]
    if good.revision is not None and _has_left_current(history, workloads) and not other_images(wanted, good.revision):
        return None
    is_repair = _has_failed_release_run(history, workloads)
    # The backups from before a `run` expire only if the old release has been serving since. One that is stopped or down
    # has not shown that it copes with the data, however long ago the `run` was.
    is_any_stopped = any(is_stopped(each) and not has_ended(each) for each in workloads)
    has_served = history.current.has_succeeded and bool(workloads) and not is_any_stopped
    is_outlived = has_served and good.backups.hold_until is not None and good.backups.hold_until <= now.timestamp()
    if good.backups.phase == "used" and not is_outlived:
        return Update(slot, good.backups, follows_run=True, is_repair=is_repair)
    kept = good.backups.claims if is_repair else {}
    backups = Backups(kept, "used", int((now + _RUN_HOLDS).timestamp())) if is_run else Backups(kept)
    return Update(slot, backups, follows_run=False, is_repair=is_repair)


def keep_point_through_edit(history: History, workloads: Sequence[Document]) -> Iterator[Event]:
    """Yield the events that keep the rollback point where it is, before a deploy that changes no image.

    Such a deploy overwrites `previous`. Without these events, changing one variable after an update would make the
    backups from before that update unreachable.
    """
    slot = last_good_slot(history)
    if not claims_used_by_run(history.entries[slot]) and not _has_failed_release_run(history, workloads):
        # Drop any backups of the last good entry, since no update followed them. Once the entry is in `previous`, they
        # would be mistaken for the backups from before an update.
        yield BackupsNoted(slot, Backups())
    # Only an entry from before the present images is worth keeping. After a rollback or an interrupted deploy,
    # `previous` may not be one.
    is_update = releases_of(history.previous.workloads) != releases_of(history.current.workloads)
    is_point = bool(history.previous.backups.claims) and point_slot(history) == PREVIOUS
    if history.current.has_succeeded and is_update and is_point:
        yield PointSetApart()


def is_recorded(history: History, *, is_run: bool) -> bool:
    """Return whether a deploy is recorded in the history.

    A `run` is not recorded while the last deploy is unfinished or the project is down, because it neither completes
    that deploy nor brings the project back up.
    """
    return not (is_run and (history.current.is_down or history.unfinished))


def leaves_failure(history: History, unhealthy: Sequence[Document]) -> bool:
    """Return whether a deploy must stay unfinished, because it leaves `unhealthy` workloads of a failed release.

    Otherwise, editing another service or turning on maintenance would count as a success, and would make the failed
    release the last good one.
    """
    last_good = history.previous.revision
    return bool(history.unfinished and last_good and other_images(unhealthy, last_good))


# --- a rollback


def counts_as_update(history: History, target: Entry, *, is_numbered: bool) -> bool:
    """Return whether a rollback without the data needs a rollback point of its own, as an update does.

    It does if the target has no backups, and has other images than a successful current release: those images may
    migrate or damage the data. That happens with `--to`, and with a rollback that undoes another rollback.
    """
    current = history.current
    if target.backups.claims or not current.has_succeeded:
        return False
    has_other_images = releases_of(current.workloads) != releases_of(target.workloads)
    return has_other_images and bool(current.backups.phase or is_numbered)


def backups_before_return(history: History, workloads: Sequence[Document], *, is_numbered: bool) -> Backups:
    """Return the backups that the current entry keeps when a rollback that `counts_as_update` leaves it."""
    noted = history.current.backups
    undoes_return = noted.phase == "returned" and not is_numbered
    if noted.phase == "used" or undoes_return or _has_left_current(history, workloads):
        return noted
    # The rollback makes new backups. Their phase is `returned`, so that the next update replaces them if this rollback
    # fails and is abandoned.
    return Backups({}, "returned")


def return_to(
    history: History, target: Entry, slot: str, number: int, *, restores: bool, keeps_backups: bool
) -> Returned:
    """Return the event that ends a rollback. The target gets this deploy's `number` if it has none of its own."""
    current = history.current
    entry = _in_phase(target, "restored" if restores or target.backups.phase == "restored" else "returned")
    keeps_point = releases_of(entry.workloads) == releases_of(current.workloads) or entry.way_back == current.way_back
    entry = replace(entry, number=entry.number or number, way_back=current.way_back if keeps_point else "")
    return Returned(entry, keeps_backups, slot)
