"""Operations on a project's record, its history and the names of its images."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from kybern.admin.compose.cluster import saved_records
from kybern.admin.compose.cluster.history import Backups, Entry, History, Phase
from kybern.admin.compose.cluster.objects import CLAIM
from kybern.admin.compose.cluster.revisions import Revision, Stamp
from kybern.admin.compose.cluster.slots import CURRENT, EARLIER, PREVIOUS, WAY_BACK, secret_name
from kybern.admin.compose.cluster.state import record_object
from kybern.admin.compose.execute.base import Context, Effect, Operation
from kybern.admin.compose.execute.objects import Mark
from kybern.admin.compose.mounted import Record
from kybern.admin.compose.notes import Note, Weight
from kybern.admin.reporting import warning
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.backups.volume_backups import KEPT_BACKUP, ROLLBACK_BACKUP
from kybern.version import from_git_version, may_be_older

_FIRST_WITH_HOLDS = "0.6.0"


@dataclass(frozen=True)
class StoreRecord(Operation):
    """Writes the record of mounts and images."""

    record: Record
    effect = Effect.RECORD

    def describe(self) -> str:
        return "the project's mounts and images would be recorded"

    async def run(self, context: Context) -> None:
        await context.client.apply(record_object(context.client.project, self.record), force=True)


@dataclass(frozen=True)
class ForgetSavedRecord(Operation):
    """Deletes the record that was kept while the project had no namespace."""

    effect = Effect.RECORD

    def describe(self) -> str:
        return "the record of the deleted project would be forgotten"

    async def run(self, context: Context) -> None:
        await saved_records.forget(context.client)


@dataclass(frozen=True)
class NameImages(Operation):
    """Moves the tags to the images that were uploaded."""

    names: Sequence[str]
    effect = Effect.RECORD

    def describe(self) -> str:
        images = ", ".join(f"image/{name}" for name in self.names)
        return f"{images} would be built, and rolled out if it differs"

    async def run(self, context: Context) -> None:
        warnings = await context.uploads.name_all()
        context.output.notes([Note("", "images", text, Weight.REMARK) for text in warnings])


@dataclass(frozen=True)
class HistoryChange(Operation):
    """Changes the stored history. Planners call `after` too, in order to know what later operations find."""

    effect = Effect.RECORD

    def order(self, history: History) -> Sequence[str]:
        """The slots as they are written. No entry may be overwritten before it is stored in its next slot."""
        return EARLIER, PREVIOUS, CURRENT, WAY_BACK

    @abstractmethod
    def after(self, history: History) -> History:
        """The changed history. Pure."""

    async def run(self, context: Context) -> None:
        client, changed = context.client, self.after(context.history)
        for slot in self.order(context.history):
            if changed.content(slot) == context.history.content(slot):
                continue
            try:
                if changed.content(slot):
                    await client.apply(changed.secret(client.project, slot), force=True)
                else:
                    await client.delete(secret_name(client.project, slot))
            except StatusError as error:
                # A quota or a role that was made for two Secrets must not stop a deploy.
                if error.reason != Reason.FORBIDDEN or slot in (CURRENT, PREVIOUS):
                    raise
                context.output.line(warning(f"applies before the previous one cannot be kept: {error.message}"))
        context.history = changed


@dataclass(frozen=True)
class NoteBackups(HistoryChange):
    """Makes `kept`, and the plan's backups of other claims, those of an entry. They then do not expire."""

    slot: str
    kept: Backups
    # The entry's revision with more exact images.
    exact: Revision | None = None

    def describe(self) -> str:
        return "the backups would be recorded"

    def after(self, history: History) -> History:
        entry = history.entries[self.slot]
        if entry == Entry():
            return history
        if self.exact is not None and not entry.has(self.exact):
            entry = replace(entry, packed=self.exact.pack())
        return history.with_entry(self.slot, replace(entry, backups=self.kept).in_phase(self.kept.phase))

    async def run(self, context: Context) -> None:
        for claim, backup in context.backups.items():
            if claim not in self.kept.claims:
                await Mark(self.cause, (CLAIM, claim), "annotations", await _hold(context, claim, backup)).run(context)
        noted = Backups(context.backups | self.kept.claims, self.kept.phase)
        await HistoryChange.run(replace(self, kept=noted), context)


async def _hold(context: Context, claim: str, backup: str) -> dict[str, str | None]:
    """Return the annotations that keep an update's backup from expiring, and leave the owner's kept backup alone."""
    client = context.client
    stored, version = await asyncio.gather(client.find((CLAIM, claim)), client.api.get("/version", {}))
    annotations = stored["metadata"].get("annotations", {}) if stored else {}
    # Legacy (0.5.0): its masters know only the owner's annotation, and its updates write that one.
    of_updates = {entry.backups.claims.get(claim) for entry in context.history.entries.values()}
    is_free = annotations.get(KEPT_BACKUP) in (None, annotations.get(ROLLBACK_BACKUP), *of_updates)
    if is_free and may_be_older(from_git_version(version["gitVersion"]), _FIRST_WITH_HOLDS):
        return {ROLLBACK_BACKUP: backup, KEPT_BACKUP: backup}
    return {ROLLBACK_BACKUP: backup}


@dataclass(frozen=True)
class SetPhase(HistoryChange):
    """Notes what has happened to the claims since an entry's backups."""

    slot: str
    phase: Phase

    def describe(self) -> str:
        return f"the data would count as {self.phase or 'changed since its restore'}"

    def after(self, history: History) -> History:
        return history.with_entry(self.slot, history.entries[self.slot].in_phase(self.phase))


@dataclass(frozen=True)
class KeepWayBack(HistoryChange):
    """Sets the previous entry and its backups apart, before an apply without new images takes its slot."""

    def order(self, history: History) -> Sequence[str]:
        return WAY_BACK, CURRENT

    def describe(self) -> str:
        return "the state before the last update would be kept"

    def after(self, history: History) -> History:
        current = replace(history.current, way_back=history.previous.mark)
        return replace(history, current=current, way_back=history.previous)


@dataclass(frozen=True)
class Begin(HistoryChange):
    """Records an apply. One that repeats or `amends` the last one takes its place, so that the previous one stays."""

    revision: Revision
    stamps: Mapping[str, Stamp]
    number: int
    amends: bool = False
    has_new_images: bool = False

    def describe(self) -> str:
        return "this apply would be recorded"

    def after(self, history: History) -> History:
        current = replace(history.current, is_down=False, stamps=self.stamps)
        if history.current.has(self.revision):
            return replace(history, current=current)
        if self.amends:
            return replace(history, current=replace(current, packed=self.revision.pack()))
        way_back = "" if self.has_new_images else current.way_back
        return history.followed_by(
            Entry(self.revision.pack(), stamps=self.stamps, way_back=way_back, number=self.number)
        )


@dataclass(frozen=True)
class Succeed(HistoryChange):
    """Marks the current apply as one that is worth returning to."""

    # A role for stopping services need not cover the history.
    is_optional: bool = False

    def describe(self) -> str:
        return "the apply would count as a success"

    def after(self, history: History) -> History:
        return replace(history, current=replace(history.current, has_succeeded=True, is_down=False))

    async def run(self, context: Context) -> None:
        try:
            await super().run(context)
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN or not self.is_optional:
                raise


@dataclass(frozen=True)
class Fail(Operation):
    """Stores that the current apply has never worked. The state of the plan says so already."""

    effect = Effect.RECORD

    def describe(self) -> str:
        return "the last apply would count as failed"

    async def run(self, context: Context) -> None:
        try:
            await context.client.apply(context.history.secret(context.client.project, CURRENT), force=True)
        except StatusError as error:
            # A role for stopping services need not cover the history.
            if error.reason != Reason.FORBIDDEN:
                raise


@dataclass(frozen=True)
class Return(HistoryChange):
    """Makes an earlier apply the current one. If that one has succeeded, a further rollback returns to it."""

    entry: Entry
    # Whether the backups of the entry that is left were made for this return.
    keeps_backups: bool
    effect = Effect.CHANGE

    def order(self, history: History) -> Sequence[str]:
        # In a swap, one of the two has to be overwritten first. If that were the target, repeating an interrupted
        # rollback would bring back the undone apply. Keeping the other apply may push the target out of `earlier`.
        if history.previous.has(self.entry.revision):
            return CURRENT, PREVIOUS, EARLIER, WAY_BACK
        return PREVIOUS, CURRENT, EARLIER, WAY_BACK

    def describe(self) -> str:
        return "the earlier apply would be recorded as the current one"

    def after(self, history: History) -> History:
        left = history.current.in_phase("") if self.keeps_backups else replace(history.current, backups=Backups())
        return replace(history, current=left).followed_by(self.entry)


@dataclass(frozen=True)
class TakeDown(HistoryChange):
    """Notes that the workloads of the last apply are gone."""

    def describe(self) -> str:
        return "the project would be recorded as down"

    def after(self, history: History) -> History:
        if history.current == Entry():
            return history
        return replace(history, current=replace(history.current, is_down=True, stamps={}))
