"""Which pushed images are needed, and which have expired. Pure.

An image is *running* while a workload names it, and *named* while an old revision of a workload does too. A backup of
the cluster needs the images that were running when it was made, because the restore of a namespace pushes none.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from kybern.images import references
from kybern.images.manifests import PushedImage
from kybern.images.references import Reference
from master.images.users import Use

# Pushes and backups may have the times of different masters.
_MAX_CLOCK_SKEW = timedelta(minutes=5)


@dataclass(frozen=True, slots=True)
class Tag:
    """An entry of the catalog without its manifests, which are too large to keep in memory."""

    name: Reference
    digest: str
    pushed: datetime
    unused_since: datetime | None

    @classmethod
    def of(cls, image: PushedImage) -> Tag:
        """The summary of an entry."""
        return cls(references.parse(image.name), image.digest, image.pushed, image.unused_since)


def named_by(tags: Iterable[Tag], uses: Iterable[Use]) -> set[Tag]:
    """The images that these uses name by their tag or by their digest. A use with both keeps both."""
    names: set[tuple[str, str]] = set()
    for use in uses:
        names |= {(use.image.repository, part) for part in (use.image.tag, use.image.digest) if part}
    return {tag for tag in tags if any((tag.name.repository, part) in names for part in (tag.name.tag, tag.digest))}


def unneeded(tags: Sequence[Tag], uses: Iterable[Use], keep_last: int) -> list[Tag]:
    """The images that nothing names and that are not among the newest of their repository, the oldest first."""
    repositories = defaultdict[str, list[Tag]](list)
    for tag in sorted(tags, key=lambda tag: tag.pushed, reverse=True):
        repositories[tag.name.repository].append(tag)
    # Times are whole seconds, so an image that was pushed together with one of the newest counts as one of them.
    older = {tag for own in repositories.values() for tag in own[keep_last:] if tag.pushed < own[keep_last - 1].pushed}
    return sorted(older - named_by(older, uses), key=lambda tag: (tag.pushed, str(tag.name)))


def marks(tags: Sequence[Tag], uses: Iterable[Use], now: datetime) -> dict[Tag, datetime | None]:
    """The new `unused_since` of the images that have stopped running, or run again."""
    running = named_by(tags, (use for use in uses if not use.is_revision))
    changed: dict[Tag, datetime | None] = {tag: None for tag in running if tag.unused_since is not None}
    # A mark from the future comes from a clock that was ahead, and would keep the image until then.
    unmarked = (tag for tag in tags if tag.unused_since is None or tag.unused_since > now + _MAX_CLOCK_SKEW)
    return changed | {tag: now for tag in unmarked if tag not in running}


def is_expired(tag: Tag, ttl: float, backups: Sequence[datetime], now: datetime) -> bool:
    """Whether an unneeded image has had its time, and none of the backups with these sorted times needs it."""
    if tag.unused_since is None or (now - tag.unused_since).total_seconds() < ttl:
        return False
    first = bisect_left(backups, min(tag.pushed, tag.unused_since) - _MAX_CLOCK_SKEW)
    return first == len(backups) or backups[first] > tag.unused_since + _MAX_CLOCK_SKEW
