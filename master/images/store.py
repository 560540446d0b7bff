"""The operations on pushed images: the steps of a push, listing, removing, repair and garbage collection."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Sequence
from dataclasses import dataclass

from kybern import backoff, reasons
from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.reporting import brief
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.models import MAX_IMAGES
from kybern.findings import Finding, Next, Ref, Severity
from kybern.images import manifests, references
from kybern.images.manifests import Blob, ListedImage, PushedImage, PushResponse, Variant
from kybern.images.platforms import unable_to_run
from kybern.images.references import Reference
from kybern.problems import FindingSet
from master.images import placement
from master.images.catalog import Catalog
from master.images.expiry import Tag
from master.images.pinned import FindUses, PinnedImages
from master.images.placement import Agent, Survey
from master.images.replicas import Replicas, check_available
from master.images.retention import FindMentioned, ImageRetention

log = logging.getLogger(__name__)

# Seconds between two repairs while nothing seems to change. A file that was cut short shows in no version.
_REPAIR_INTERVAL = 3600.0
# The first and the longest wait before a repair that has left something undone is repeated, if nothing has changed.
_FIRST_RETRY = 10.0
_LAST_RETRY = 600.0
_BATCH = 200
# The catalog is reported at this share of its limit.
_WARNING_SHARE = 0.9


@dataclass(frozen=True, slots=True)
class Removed:
    """The workloads that name what was removed (None if unknown), and the name under which the image stays."""

    users: list[Ref] | None
    kept: Reference | None


@dataclass(frozen=True, slots=True)
class _Repaired:
    """What a repair has seen and found, and the time until which that needs no other."""

    seen: object
    until: float
    findings: list[Finding]
    leftovers: list[str]
    # How many repairs in a row have seen this, and left something undone.
    failures: int


class ImageStore:
    """Callers have authorized and validated. Every method raises StatusError."""

    def __init__(
        self,
        catalog: Catalog,
        replicas: Replicas,
        find_uses: FindUses,
        find_mentioned: FindMentioned,
        settings: LiveSettings,
        clock: Clock,
        may_purge: Callable[[], Awaitable[bool]],
    ) -> None:
        """`may_purge` is the gate that everything passes which is removed without a user's request."""
        self._may_purge = may_purge
        self.catalog = catalog
        self.replicas = replicas
        self._pinned = PinnedImages(catalog, find_uses, clock)
        self.retention = ImageRetention(catalog, find_uses, find_mentioned, settings, clock, may_purge)
        self._clock = clock
        self._repaired: _Repaired | None = None
        self._tags: list[Tag] = []
        self._empty: set[Agent] = set()
        self._reported: set[str] = set()
        # Of `maintain`; a node that restarts is silent for a round.
        self.findings = FindingSet(after=25.0)

    async def missing(self, name: Reference, blobs: Sequence[Blob]) -> list[Blob]:
        """The blobs that have to be uploaded. The others are safe from collection for `UNUSED_TIMEOUT`."""
        await self.catalog.begin_push(name)
        survey = await self.replicas.survey(blobs)
        check_available(survey)
        return [blob for blob in blobs if not survey.holders(blob)]

    async def upload(self, name: Reference, blob: Blob, chunks: AsyncIterable[bytes]) -> None:
        """Store a blob on one node."""
        await self.catalog.begin_push(name)
        await self.replicas.upload(blob, chunks)
        # The push may end here, and its node may be one that `maintain` takes for empty.
        await self.catalog.touch()

    async def read(self, blob: Blob) -> AsyncGenerator[bytes, None]:
        """The content of a blob, from a node that has it."""
        if not (holders := (await self.replicas.survey()).holders(blob)):
            raise errors.unavailable(f"no Ready node has the layer {blob.digest}")
        async with contextlib.aclosing(self.replicas.client.get(holders[0].target, blob)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def commit(self, name: Reference, variants: list[Variant], user: str) -> PushResponse:
        """Give an image its name, once enough nodes have each of its blobs on disk."""
        await self.catalog.begin_push(name)
        blobs = manifests.blobs_of(variants)
        survey = await self.replicas.survey(blobs)
        check_available(survey)
        if missing := [blob for blob in blobs if not survey.holders(blob)]:
            return PushResponse(missing=missing)
        for blob in blobs:
            await self.replicas.replicate(blob, survey)
        # Copying may have taken long. This touch keeps the blobs until the collector sees the name.
        touched = self._clock.monotonic()
        survey = await self.replicas.survey(blobs)
        copies = _copies(survey, blobs)
        if copies < max(1, survey.required_copies):
            raise errors.unavailable("a node has failed during the push")
        image = PushedImage(str(name), variants, self._clock.now().replace(microsecond=0), user)
        # An entry that cannot be read is repaired by a push.
        tagged, _ = await self.catalog.all(image.name)
        for earlier in tagged:
            if earlier.name == image.name and earlier.digest != image.digest:
                await self._pinned.keep(earlier)
        await self.catalog.put(image)
        if self._clock.monotonic() - touched >= manifests.UNUSED_TIMEOUT:
            raise errors.unavailable("the master has stalled during the push")
        return PushResponse(image.digest, copies, warnings=self._warnings(image, survey, copies))

    async def remove(self, name: Reference) -> Removed | None:
        """Remove a tag, or an image that is kept by its digest. None if there is no such name."""
        images, _ = await self.catalog.all(str(name))
        tagged = next((image for image in images if image.name == str(name) and not name.digest), None)
        removed = Removed(await self._pinned.users(name), await self._pinned.keep(tagged) if tagged else None)
        return removed if await self.catalog.remove(name) else None

    def _warnings(self, image: PushedImage, survey: Survey, copies: int) -> list[str]:
        warnings = []
        if copies < placement.COPIES:
            node = next(iter(survey.stored)).node
            warnings.append(f"only {node} has the image; it is copied as soon as a second node is Ready")
        platforms = [variant.platform for variant in image.variants]
        architectures = {agent.architecture for agent in self.replicas.agents()}
        if others := unable_to_run(platforms, architectures):
            hint = f"`docker build --platform linux/{others[0]}` builds for them"
            text = f"the image is for {', '.join(platforms)}, but there are {others[0]} nodes; {hint}"
            warnings.append(f"no node can run it: {text}" if architectures <= set(others) else text)
        unable = [agent.node for agent in self.replicas.agents() if not agent.unpacks_zstd]
        layers = (layer for variant in image.variants for layer in variant.parsed().layers)
        if unable and any(layer.media_type.endswith("zstd") for layer in layers):
            hint = "build it with gzip, or upgrade Docker to version 23"
            warnings.append(f"the image has zstd layers, which the Docker of node {unable[0]} cannot unpack; {hint}")
        return warnings

    async def listing(self) -> Sequence[ListedImage]:
        """All images that can be read."""
        images, _ = await self.catalog.all()
        survey = await self.replicas.survey() if images else Survey()
        listed, unused = [], set[str]()
        # An image whose uses cannot be known counts as used.
        with contextlib.suppress(StatusError):
            tags = [Tag.of(image) for image in images if "@" not in image.name]
            unused = {str(tag.name) for tag in await self.retention.unused(tags)}
            if kept := [references.parse(image.name) for image in images if "@" in image.name]:
                unused |= set(map(str, await self._pinned.unused(kept)))
        for image in images:
            blobs, name = manifests.blobs_of(image.variants), references.parse(image.name).familiar
            size, platforms = sum(blob.size for blob in blobs), [variant.platform for variant in image.variants]
            copies, is_unused = _copies(survey, blobs), image.name in unused
            listed.append(ListedImage(name, image.digest, size, platforms, copies, image.pushed, image.user, is_unused))
        return sorted(listed, key=lambda image: image.name)

    async def maintain(self) -> None:
        """Remove what has expired or is unused, and copy what too few nodes have. Masters may do so at the same time.

        While nothing changes, this costs the same however many images there are.
        """
        repaired = await self._repair_if_due()
        findings, leftovers = list(repaired.findings), list(repaired.leftovers)
        try:
            # A closed gate is a finding, so it is asked only if something may have to go.
            if (kept := [tag.name for tag in self._tags if tag.name.digest]) and await self._may_purge():
                await self._pinned.release(kept)
            await self.retention.check([tag for tag in self._tags if not tag.name.digest])
        except StatusError as error:
            leftovers.append(f"old images stay: {error.message}")
        findings += [*self.retention.findings, *map(_not_collected, leftovers[:1])]
        findings += [_filling(len(self._tags))] if len(self._tags) >= MAX_IMAGES * _WARNING_SHARE else []
        self.findings.replace(findings)
        causes = {finding.cause for finding in findings}
        for cause in sorted(causes - self._reported):
            log.warning("%s", cause)
        self._reported = causes

    async def _repair_if_due(self) -> _Repaired:
        """The last repair, which is a new one if the catalog or a node's blobs have changed, or its time is over."""
        versions = await self.replicas.versions(self._empty)
        seen, now = (await self.catalog.version(), versions), self._clock.monotonic()
        last = self._repaired if self._repaired and versions is not None and self._repaired.seen == seen else None
        if last and now < last.until:
            return last
        self._repaired = None
        findings, leftovers, failures = list[Finding](), list[str](), 0
        if (rest := await self._repair(findings, leftovers)) is None:
            failures = last.failures + 1 if last else 1
            rest = backoff.delay(failures - 1, _FIRST_RETRY, _LAST_RETRY)
        self._repaired = _Repaired(seen, now + rest, findings, leftovers, failures)
        return self._repaired

    async def _repair(self, findings: list[Finding], leftovers: list[str]) -> float | None:
        """Compare the nodes' blobs with the catalog, and add to the lists.

        Returns the seconds until more is to do, or None if something is left undone.
        """
        # In this order: a push that the names do not show yet touches its blobs, and then nodes refuse to delete them.
        survey = await self.replicas.survey()
        images, unreadable = await self.catalog.all()
        used, tags = dict[Blob, str](), []
        for number, image in enumerate(images, 1):
            used |= dict.fromkeys(manifests.blobs_of(image.variants), image.name)
            tags.append(Tag.of(image))
            if number % _BATCH == 0:
                await asyncio.sleep(0)
        self._tags, self._empty = tags, {agent for agent, blobs in survey.stored.items() if not blobs}
        leftovers += [f"the entry of {name} cannot be read" for name in unreadable]
        garbage = {} if unreadable else placement.garbage(survey, used)
        for agent, copies in garbage.items() if garbage and await self._may_purge() else ():
            try:
                for stored in copies:
                    await self.replicas.client.delete(agent.target, stored)
                log.info("collected %d unused image blobs on %s", len(copies), agent.node)
            except StatusError as error:
                leftovers.append(f"{agent.node}: {error.message}")
        for number, (blob, name) in enumerate(used.items(), 1):
            if number % _BATCH == 0:
                await asyncio.sleep(0)
            if 0 < len(survey.holders(blob)) < survey.required_copies:
                # Any node may get the copy.
                self._empty = set()
            try:
                # A node that does not answer may have the layer.
                if not await self.replicas.replicate(blob, survey) and not survey.silent:
                    findings.append(_lost(name))
            except StatusError as error:
                findings.append(_single(name, error))
        if findings or leftovers or survey.silent:
            return None
        waiting = (stored for copies in placement.garbage(survey, used, idle_seconds=0.0).values() for stored in copies)
        return min((manifests.UNUSED_TIMEOUT - stored.idle_seconds for stored in waiting), default=_REPAIR_INTERVAL)


def _not_collected(why: str) -> Finding:
    cause = f"Unused pushed images or layers are not removed: {brief(why)}."
    return Finding(
        reasons.IMAGES_NOT_COLLECTED, cause, Next("List them", "kybern image list"), severity=Severity.WARNING
    )


def _filling(count: int) -> Finding:
    cause = f"The cluster holds {count} pushed images, and refuses new names at {MAX_IMAGES}."
    step = Next("Remove old builds", "kybern image remove --unused")
    return Finding(reasons.IMAGE_CATALOG_FILLING, cause, step, severity=Severity.WARNING)


def _lost(name: str) -> Finding:
    cause = f"No Ready node has all layers of {name}, so it starts only where it has run before."
    step = Next("Bring its nodes back, or push it again", f"kybern image push {references.parse(name).familiar}")
    return Finding(reasons.IMAGE_LAYERS_MISSING, cause, step, Ref("PushedImage", name), severity=Severity.WARNING)


def _single(name: str, error: StatusError) -> Finding:
    cause = f"The pushed image {name} has one copy: {brief(error)}."
    step = Next("Make room on another node, or remove images", "kybern image list")
    return Finding(reasons.IMAGE_COPY_MISSING, cause, step, Ref("PushedImage", name), severity=Severity.WARNING)


def _copies(survey: Survey, blobs: Sequence[Blob]) -> int:
    return min(len(survey.holders(blob)) for blob in blobs)
