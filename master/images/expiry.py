"""Which pushed images are needed, and which have expired. Pure.

An image is *running* while a workload names it, and *named* while an old revision of a workload does too. A backup of
the cluster needs the images that were running when it was made, because the restore of a namespace pushes none. Each
backup names them in a tag, so that no wrong clock and no later push can hide them.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from kybern.api.records.ages import Age, aged
from kybern.api.records.backups.volume_backups import Backup
from kybern.images import references
from kybern.images.manifests import PushedImage
from kybern.images.references import Reference
from kybern.struct import Frozen
from master.images.users import Use

# Pushes and backups may have the times of different masters.
_MAX_CLOCK_SKEW = timedelta(minutes=5)
# The tag of a backup of the cluster. Its value is the codes of the running images, one after the other.
_RUNNING = "running"
# The codes of a full catalog must fit into one argument of restic. A collision only keeps an image for longer.
_CODE_LENGTH = 8


@dataclass(frozen=True, slots=True)
class Tag:
    """An entry of the catalog without its manifests, which are too large to keep in memory."""

    name: Reference
    digest: str
    pushed: datetime
    unused: Age | None

    @classmethod
    def of(cls, image: PushedImage) -> Tag:
        """The summary of an entry."""
        return cls(references.parse(image.name), image.digest, image.pushed, image.unused)

    @property
    def code(self) -> str:
        """What stands for its name in a backup."""
        return hashlib.sha256(str(self.name).encode()).hexdigest()[:_CODE_LENGTH]


class BackupNeeds(Frozen):
    """The images that the cluster's backups need: those with these codes, and all that were pushed until a time."""

    codes: frozenset[str]
    all_until: datetime | None

    @classmethod
    def of(cls, backups: Iterable[Backup], begun: datetime | None = None) -> BackupNeeds:
        """The needs of the kept backups, and of one that has `begun` and copies the layers of all images."""
        codes, times = set[str](), [begun] if begun is not None else []
        for backup in backups:
            # Stored (0.3.0): its backups lack the tag, as do those during which a workload could not be read.
            if (text := backup.tags.get(_RUNNING)) is None:
                times.append(backup.time)
            else:
                codes.update(text[start : start + _CODE_LENGTH] for start in range(0, len(text), _CODE_LENGTH))
        return cls(frozenset(codes), max(times, default=None))

    def include(self, tag: Tag) -> bool:
        """Whether an image is needed."""
        return tag.code in self.codes or (self.all_until is not None and tag.pushed <= self.all_until + _MAX_CLOCK_SKEW)


def backup_tag(tags: Iterable[Tag]) -> str:
    """The tag of a backup of the cluster in which these images are running."""
    return f"{_RUNNING}={''.join(sorted({tag.code for tag in tags}))}"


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


def running(tags: Iterable[Tag], uses: Iterable[Use]) -> set[Tag]:
    """The images that a workload names, and not just one of its revisions."""
    return named_by(tags, (use for use in uses if not use.is_revision))


def marks(tags: Sequence[Tag], uses: Iterable[Use], ttl: float, now: datetime) -> dict[Tag, Age | None]:
    """The new `unused` of the images for which it changes. The count stops at `ttl`, so that the writes do too."""
    in_use = running(tags, uses)
    changed: dict[Tag, Age | None] = {tag: None for tag in in_use if tag.unused is not None}
    counted = {tag: aged(tag.unused, now) for tag in tags if tag not in in_use and not has_had(tag, ttl, now)}
    return changed | {tag: age for tag, age in counted.items() if age != tag.unused}


def has_had(tag: Tag, ttl: float, now: datetime) -> bool:
    """Whether no workload has run an image for `ttl` seconds."""
    return tag.unused is not None and tag.unused.seconds(now) >= ttl
