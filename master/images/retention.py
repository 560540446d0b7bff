"""Removes the pushed images that have expired, and notes in the others for how long no workload has run them."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from itertools import islice

from kybern import reasons
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.models import MAX_IMAGES, Cluster
from kybern.config.retention import IMAGE_KEEP_LAST, IMAGE_TTL
from kybern.findings import Finding, Next, Severity
from master.images import expiry
from master.images.catalog import Catalog
from master.images.expiry import Tag
from master.images.pinned import CHECK_INTERVAL, FindUses
from master.images.users import Use

log = logging.getLogger(__name__)

# A check writes this many marks and removes this many images, so that a large catalog does not flood the store.
BATCH = 200


class ImageRetention:
    """Methods raise StatusError when the store fails, or when a workload may have been overlooked."""

    def __init__(
        self,
        catalog: Catalog,
        find_uses: FindUses,
        settings: LiveSettings,
        clock: Clock,
        may_purge: Callable[[], Awaitable[bool]],
    ) -> None:
        self._catalog = catalog
        self._find_uses = find_uses
        self._settings = settings
        self._clock = clock
        self._may_purge = may_purge
        self._checked = -math.inf
        # Of the last check.
        self.findings: list[Finding] = []

    async def unused(self, tags: Sequence[Tag]) -> list[Tag]:
        """The images that nothing names, apart from the newest of each repository."""
        return expiry.unneeded(tags, await self._uses(tags), keep_last=1)

    async def running(self) -> set[Tag]:
        """The tagged images that a workload runs."""
        images, _ = await self._catalog.all()
        tags = [Tag.of(image) for image in images if "@" not in image.name]
        return expiry.running(tags, await self._uses(tags))

    async def check(self, tags: Sequence[Tag]) -> None:
        """Bring the marks of the catalog's tagged images up to date and remove what has expired, if that is due."""
        if self._clock.monotonic() - self._checked < CHECK_INTERVAL:
            return
        uses, now = await self._uses(tags), self._clock.now().replace(microsecond=0)
        marks = expiry.marks(tags, uses, self._settings.retention.in_force(IMAGE_TTL), now)
        for tag, unused in islice(marks.items(), BATCH):
            await self._catalog.mark(tag, unused)
        self.findings = await self._expire(tags, uses)
        self._checked = self._clock.monotonic()

    async def _expire(self, tags: Sequence[Tag], uses: Sequence[Use]) -> list[Finding]:
        if self._settings.current.image_keep_last == MAX_IMAGES:
            count = len(expiry.unneeded(tags, uses, Cluster().image_keep_last))
            return [_switched_off(count)] if count else []
        backups = await self._catalog.backups()

        def expired() -> list[Tag]:
            in_force, now = self._settings.retention.in_force, self._clock.now()
            unneeded = expiry.unneeded(tags, uses, int(in_force(IMAGE_KEEP_LAST)))
            old = (tag for tag in unneeded if expiry.has_had(tag, in_force(IMAGE_TTL), now))
            return [tag for tag in old if backups is None or not backups.include(tag)]

        # A closed gate is a finding, so it is asked only if something is due. It may learn of a longer retention.
        if not expired() or not await self._may_purge():
            return []
        # While the gate has waited for the nodes, somebody may have deployed one of the images, or begun a backup.
        uses, backups = await self._uses(tags), await self._catalog.backups()
        if backups is None and self._settings.current.volume_backup.destination:
            return [_waiting_for_backup()]
        for tag in expired()[:BATCH]:
            if await self._catalog.expire(tag):
                log.info("removed the pushed image %s, which nothing needs any more", tag.name)
        return []

    async def _uses(self, tags: Sequence[Tag]) -> list[Use]:
        needles = frozenset(tag.name.path.rpartition("/")[2] for tag in tags)
        return await self._find_uses(needles) if needles else []


def _switched_off(count: int) -> Finding:
    cause = f"Pushed images stay for ever, although {count} of them are old builds that no workload names."
    step = Next("Let old builds expire", f"kybern config set image_keep_last={Cluster().image_keep_last}")
    return Finding(reasons.IMAGE_RETENTION_OFF, cause, step, severity=Severity.WARNING)


def _waiting_for_backup() -> Finding:
    cause = "Old pushed images stay, because only the cluster's next backup shows which of them its backups need."
    return Finding(
        reasons.IMAGE_EXPIRY_WAITING, cause, Next("Make one", "kybern backup run"), severity=Severity.WARNING
    )
