"""Operations on a project's record, its history and the names of its images.

The *record* is the ConfigMap with the project's decisions about mounts and images. The *history* has the manifests and
backups of the deploys that a rollback can return to. It is stored in one Secret for each *slot*, such as `current` and
`previous`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from cli.compose.cluster import saved_records
from cli.compose.cluster.objects import CLAIM
from cli.compose.cluster.slots import CURRENT, PREVIOUS, secret_name
from cli.compose.cluster.state import record_object
from cli.compose.execute.base import Context, Effect, Operation
from cli.compose.execute.objects import Mark
from cli.compose.mounted import Record
from cli.compose.notes import Note, Weight
from cli.compose.releases.state_machine import BackupsNoted, Event
from cli.shared.reporting import warning
from kybern import struct
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups.volume_backups import ROLLBACK_BACKUP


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
    effect = Effect.PREPARE

    def describe(self) -> str:
        images = ", ".join(f"image/{name}" for name in self.names)
        return f"{images} would be built, and rolled out if it differs"

    async def run(self, context: Context) -> None:
        warnings = await context.uploads.name_all()
        context.output.notes([Note("", "images", text, Weight.REMARK) for text in warnings])


@dataclass(frozen=True)
class ChangeHistory(Operation):
    """Applies an event of `releases/state_machine.py` to the history, and writes the Secrets that it changes."""

    event: Event
    # Whether the command continues if the API forbids the write. A role for stopping services need not cover Secrets.
    is_optional: bool = False
    effect = Effect.RECORD

    def describe(self) -> str:
        return self.event.description

    async def run(self, context: Context) -> None:
        client, changed = context.client, self.event.after(context.history)
        for slot in self.event.write_order(context.history):
            if changed.content(slot) == context.history.content(slot):
                continue
            try:
                if changed.content(slot):
                    await client.apply(changed.secret(client.project, slot), force=True)
                else:
                    await client.delete(secret_name(client.project, slot))
            except StatusError as error:
                if error.reason == Reason.FORBIDDEN and self.is_optional:
                    break
                # A quota or a role may allow only the Secrets `current` and `previous`, which must not block a deploy.
                if error.reason != Reason.FORBIDDEN or slot in (CURRENT, PREVIOUS):
                    raise
                text = f"older deploys cannot be stored, so a rollback reaches only the previous one: {error.message}"
                context.output.line(warning(text))
        context.history = changed


@dataclass(frozen=True)
class NoteBackups(ChangeHistory):
    """Records the backups that the plan has made in the history, and keeps them from expiring.

    A claim for which the event has a backup already keeps that older one.
    """

    event: BackupsNoted

    async def run(self, context: Context) -> None:
        kept = self.event.backups
        for claim, backup in context.backups.items():
            if claim not in kept.claims:
                await Mark(self.cause, (CLAIM, claim), "annotations", {ROLLBACK_BACKUP: backup}).run(context)
        event = replace(self.event, backups=struct.replace(kept, claims=context.backups | kept.claims))
        await ChangeHistory(self.cause, event).run(context)


@dataclass(frozen=True)
class Return(ChangeHistory):
    """Records the end of a rollback in the history. That makes its plan a deploy, even if no object has changed."""

    effect = Effect.CHANGE
