"""Detects requests from an earlier epoch of the store, for example from before the store was restored.

The user may have cancelled such a request in the part of the history that was lost.
"""

from __future__ import annotations

from collections.abc import Iterable

from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.syntax.counts import parse_count
from kybern.backups.keys import SYSTEM
from kybern.client.interface import Client

# A new epoch of the store skips a revision for each microsecond since the last epoch began.
_MIN_EPOCH_JUMP = 1_000_000


async def has_epoch_changed(client: Client, noted: Iterable[str | None]) -> bool:
    """Whether the store has begun a new epoch, as after a restore, since any of the `noted` revisions."""
    if not (revisions := [parse_count(text) for text in noted if text]):
        return False
    now = await revision_of(client)
    return any(are_apart(revision, now) for revision in revisions)


async def revision_of(client: Client) -> int:
    """The store's revision."""
    # Any list has it, and this list is short.
    return (await client.list(PERSISTENT_VOLUME_CLAIMS, SYSTEM)).revision


def are_apart(one: int, other: int) -> bool:
    """Whether two revisions may be from different epochs. Pure."""
    return abs(one - other) >= _MIN_EPOCH_JUMP
