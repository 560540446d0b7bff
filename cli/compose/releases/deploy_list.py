"""Adds deploys to a project's history, and says to which one a rollback returns, and with which backups. Pure.

No function here judges a release. Whether one was good is a fact about the application, which its pods do not show.
A *position* is an index into `History.entries`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from cli.compose.cluster.history import Entry, History
from cli.compose.convert.service.pod_builder import MAX_CONTENT_BYTES
from kybern.api.records.backups.volume_backups import MAX_EARLIER_ROLLBACK_BACKUPS

# A rollback to the oldest deploy keeps more, because it needs its target until it has ended.
MAX_EARLIER = MAX_EARLIER_ROLLBACK_BACKUPS
# The room that is left in the Secret for the ids of the new backups.
_RESERVE = 20_000


def with_deploy(history: History, left: Entry, entry: Entry) -> History:
    """Return the history with a new last deploy. `left` takes the place of the current one, as that really ran."""
    earlier = (
        [*history.earlier, left][-max(MAX_EARLIER, entry.steps_back) :] if left != Entry() else list(history.earlier)
    )
    # If the Secret is too small, the oldest deploys lose their manifests, but never the target of this rollback.
    for position in (n for n in range(len(earlier)) if n != len(earlier) - entry.steps_back):
        if sum(len(value) for each in earlier for value in each.data.values()) > MAX_CONTENT_BYTES - _RESERVE:
            earlier[position] = replace(earlier[position], packed=b"", stamps={})
    return replace(history, current=entry, earlier=tuple(earlier))


def with_backups(history: History, backups: Iterable[tuple[str, str]]) -> History:
    """Return the history with these claims and ids as the backups from before the last deploy.

    A claim keeps what is recorded already, because a second attempt at a deploy may find migrated data.
    """
    if not history.earlier:
        return history
    previous = replace(history.previous, backups={**dict(backups), **history.previous.backups})
    return replace(history, earlier=(*history.earlier[:-1], previous))


def before_last_deploy(history: History) -> int | None:
    """Return the position of what ran before the last deploy that was no rollback, or None if that is not kept.

    If the last rollback since has gone further back, its target counts, so that `--rollback` never goes forward.
    """
    returned_to = None
    for position, entry in reversed(list(enumerate(history.entries))):
        if entry.steps_back > 0:
            returned_to = position - entry.steps_back if returned_to is None else returned_to
        elif not entry.tried:
            target = position - 1 if returned_to is None else min(position - 1, returned_to)
            return target if target >= 0 else None
    return None


def numbered(history: History, number: int) -> int | None:
    """Return the position of the deploy with this number, or None if it is not kept."""
    return next((n for n, each in enumerate(history.entries) if each.number == number and each.packed), None)


def is_back_at(history: History, position: int) -> bool:
    """Return whether the last deploy was a rollback to this position."""
    return history.current.steps_back == len(history.earlier) - position > 0


def backups_since(history: History, position: int) -> dict[str, str]:
    """Return by claim the backup from before the first later deploy that could change it, or "" if none was made."""
    return {claim: backup for entry in reversed(history.earlier[position:]) for claim, backup in entry.backups.items()}
