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
    # Any list has the store's revision, and this list is short.
    listed = await client.list(PERSISTENT_VOLUME_CLAIMS, SYSTEM)
    return any(abs(listed.revision - revision) >= _MIN_EPOCH_JUMP for revision in revisions)
