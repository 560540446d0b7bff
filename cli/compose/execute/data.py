"""Operations on the files in a project's claims."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from cli.compose.cluster.objects import CLAIM, format_name
from cli.compose.convert.converted import ConvertedProject
from cli.compose.execute import claim_import, data_backups, folder_sync
from cli.compose.execute.base import Context, Effect, Operation
from cli.compose.execute.data_backups import BackupFailedError
from cli.compose.observe.claim_sources import Copy
from cli.compose.observe.folder_changes import Update
from cli.shared.reporting import warning
from kybern.api.errors import StatusError
from kybern.api.records.backups.volume_backups import Backup
from kybern.formatting import count, several, size


@dataclass(frozen=True)
class BackUp(Operation):
    """Backs up claims before an update.

    If the backup `is_required`, a failure ends the plan, unless the cluster has no destination for backups at all. Any
    other failure is only a warning.
    """

    claims: Sequence[str]
    is_required: bool
    # Whether the update is a repair that must not wait long. The backup is then given up after `Context.timeout`.
    is_urgent: bool = False
    effect = Effect.PREPARE

    def describe(self) -> str:
        return f"{_volumes(self.claims)} would be backed up"

    async def run(self, context: Context) -> None:
        names, report = several(self.claims), context.output.line
        if self.is_urgent:
            context.output.progress(f"backing up {names}, which --no-backup skips")
        try:
            async with asyncio.timeout(context.timeout if self.is_urgent else None):
                context.backups |= await data_backups.back_up(context.client, self.claims, context.timeout, report)
            return
        except TimeoutError:
            if self.is_required:
                raise
            cause = f"its backup has not ended after {context.timeout:g} s"
        except BackupFailedError as error:
            if self.is_required and not error.is_impossible:
                raise
            cause = error.cause
        except StatusError as error:
            if self.is_required:
                raise BackupFailedError(names, error.message) from error
            cause = error.message
        report(warning(f"the data in {names} cannot be rolled back to before this update: {cause}"))


@dataclass(frozen=True)
class Restore(Operation):
    """Restores these claims from their backups: either all of them, or none."""

    backups: Mapping[str, Backup]

    def describe(self) -> str:
        return f"{_volumes(self.backups)} would be restored"

    def summary(self) -> str:
        return f"{_volumes(self.backups)} restored"

    async def run(self, context: Context) -> None:
        await data_backups.restore(context.client, self.backups, context.timeout, context.output.line)


@dataclass(frozen=True)
class Fill(Operation):
    """Creates a claim with files of this computer."""

    copy: Copy
    converted: ConvertedProject

    def describe(self) -> str:
        return f"{self.copy.source} ({size(self.copy.size)}) would be copied into the volume {self.copy.claim}"

    def summary(self) -> str:
        return f"{format_name((CLAIM, self.copy.claim))} created"

    async def run(self, context: Context) -> None:
        copy, report = self.copy, context.output.line
        report(f"copying {copy.source} ({size(copy.size)})")
        progress = partial(context.output.progress, copy.claim, total=copy.size)
        for text in await claim_import.fill(context.client, self.converted, copy, progress, report):
            report(warning(text))
        report(self.summary())


@dataclass(frozen=True)
class SendFiles(Operation):
    """Sends the changed files of a folder into its claim, and records them."""

    update: Update

    def describe(self) -> str:
        loss = f", and lose {len(self.update.deletions)}" if self.update.deletions else ""
        return f"the volume {self.update.claim} would get {count(len(self.update.changes), 'file')}{loss}"

    def details(self) -> Sequence[str]:
        deleted = [f"{self.update.claim}/{path} would be deleted" for path in sorted(self.update.deletions)]
        return [*deleted, *(f"{self.update.claim}/{path} would be copied" for path in self.update.changes)]

    def summary(self) -> str:
        loss = f", and {len(self.update.deletions)} deleted" if self.update.deletions else ""
        return f"{count(len(self.update.changes), 'file')} copied into the volume {self.update.claim}{loss}"

    async def run(self, context: Context) -> None:
        await folder_sync.send_changes(context.client, self.update, context.output.line)


@dataclass(frozen=True)
class NoteFiles(Operation):
    """Updates the record of the files that a folder's claim has got, when no file has to be sent."""

    update: Update
    effect = Effect.RECORD

    def describe(self) -> str:
        return f"the files of the volume {self.update.claim} would be noted"

    async def run(self, context: Context) -> None:
        await folder_sync.send_changes(context.client, self.update, context.output.line)


def _volumes(claims: Collection[str]) -> str:
    return f"{'volume' if len(claims) == 1 else 'volumes'} {', '.join(claims)}"
