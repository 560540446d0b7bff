"""Operations that tell whether the files of claims have changed during an update.

A claim's *fingerprint* is computed by its node from the inodes, sizes and ctimes of the files. If it is the same after
a failed update, the new image has migrated nothing, and the old image can safely start again (`plan/untouched.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from cli.compose.cluster.objects import ProjectClient
from cli.compose.execute.base import Context, Effect, Operation
from kybern.api.errors import StatusError
from kybern.api.records.routes.volume_files import FILES_PATH, FINGERPRINT
from kybern.errors import UserError
from kybern.formatting import several


class DataChangedError(UserError):
    """The files of a claim have changed since its fingerprint was taken, or the fingerprint cannot be read."""


@dataclass(frozen=True)
class TakeFingerprints(Operation):
    """Takes a fingerprint of the files in each claim, and keeps it in memory until the command ends.

    A claim whose fingerprint cannot be read is left out.
    """

    claims: Sequence[str]
    effect = Effect.WAIT

    def describe(self) -> str:
        return f"the state of the files in {several(self.claims)} would be noted"

    async def run(self, context: Context) -> None:
        context.fingerprints.update(await read_fingerprints(context.client, self.claims))


@dataclass(frozen=True)
class RequireUnchanged(Operation):
    """Raises DataChangedError unless claims still have these fingerprints."""

    fingerprints: Mapping[str, str]
    effect = Effect.WAIT

    def describe(self) -> str:
        return f"the files in {several(sorted(self.fingerprints))} would have to be unchanged"

    async def run(self, context: Context) -> None:
        names = several(sorted(self.fingerprints))
        if await read_fingerprints(context.client, self.fingerprints) != self.fingerprints:
            raise DataChangedError(f"the files in {names} may have changed")
        context.output.line(f"no file in {names} has changed since before the update")


async def read_fingerprints(client: ProjectClient, claims: Collection[str]) -> dict[str, str]:
    """Return by claim a fingerprint of its files. A claim for which the API gives none is left out."""

    async def read(claim: str) -> str:
        query = {"namespace": client.namespace, "claim": claim, FINGERPRINT: "true"}
        try:
            return str((await client.api.get(FILES_PATH, query))[FINGERPRINT])
        except StatusError:
            # The role may lack the right.
            return ""

    answers = await asyncio.gather(*map(read, claims))
    return {claim: answer for claim, answer in zip(claims, answers, strict=True) if answer}
