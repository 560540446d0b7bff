"""Operations on a project's record, its history and the names of its images.

The *record* is the ConfigMap with the project's decisions about mounts and images. The *history* has the manifests and
backups of the deploys that a rollback can return to.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from cli.compose import naming
from cli.compose.cluster import saved_records
from cli.compose.cluster.history import PARTS, History
from cli.compose.cluster.objects import CLAIM
from cli.compose.cluster.state import record_object
from cli.compose.convert.service.config_objects import content_object
from cli.compose.execute.base import Context, Effect, Operation
from cli.compose.execute.objects import Mark
from cli.compose.mounted import Record
from cli.compose.notes import Note, Weight
from cli.compose.ownership import RECORD, ROLE
from cli.compose.releases import deploy_list
from cli.compose.releases.versions import versions_of
from cli.shared.reporting import Detail
from kybern.api.records.backups.volume_backups import EARLIER_ROLLBACK_BACKUPS, ROLLBACK_BACKUP
from kybern.images.manifests import PREVIOUS_IMAGE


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
class RecordDeploy(Operation):
    """Writes the history, with the plan's backups as those from before its last deploy, and keeps them from expiring.

    `claims` are those that the deploy can change. One without a backup is recorded as such.
    """

    history: History
    claims: Sequence[str] = ()
    effect = Effect.RECORD

    def describe(self) -> str:
        return "this deploy would be recorded"

    async def run(self, context: Context) -> None:
        history = deploy_list.with_backups(self.history, ((c, context.backups.get(c, "")) for c in self.claims))
        for claim in (claim for claim in self.claims if history.previous.backups.get(claim)):
            # The oldest come first, because a list is longer than the masters allow only for a rollback to its oldest.
            *earlier, last = filter(None, (entry.backups.get(claim) for entry in history.earlier))
            ids = {ROLLBACK_BACKUP: last, EARLIER_ROLLBACK_BACKUPS: " ".join(earlier) or None}
            await Mark(self.cause, (CLAIM, claim), "annotations", ids).run(context)
        await _write(context, history)


@dataclass(frozen=True)
class RecordRollback(RecordDeploy):
    """Records a rollback. That makes its plan a deploy in the journal, even if no object changes."""

    effect = Effect.CHANGE

    def describe(self) -> str:
        return Detail("this rollback would be recorded")


@dataclass(frozen=True)
class NoteProgress(Operation):
    """Sets fields of the history's last `Entry`."""

    values: Mapping[str, Any]
    effect = Effect.RECORD

    def describe(self) -> str:
        return "the state of the last deploy would be recorded"

    async def run(self, context: Context) -> None:
        await _write(context, replace(context.history, current=replace(context.history.current, **self.values)))


async def _write(context: Context, history: History) -> None:
    """Write those Secrets of the history that change. Their annotations keep the cluster from deleting the images."""
    client, stored = context.client, dict(context.history.stored)
    for part in PARTS:
        name, content = naming.history_secret(client.project, part), history.content(part)
        if content == stored.get(part, {}):
            continue
        if content:
            document = content_object(*name, content)
            images = {image for entry in history.entries_in(part) for image in versions_of(entry.workloads).values()}
            document["metadata"]["labels"] = {naming.PROJECT: client.project, ROLE: RECORD}
            document["metadata"]["annotations"] = {f"{PREVIOUS_IMAGE}{n}": i for n, i in enumerate(sorted(images))}
            await client.apply(document, force=True)
        else:
            await client.delete(name)
        stored[part] = content
    context.history = replace(history, stored=stored)
