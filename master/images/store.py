"""The operations on pushed images: the steps of a push, listing, removing, repair and garbage collection."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, Sequence

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.clock import Clock
from kybern.images import manifests, references
from kybern.images.manifests import Blob, ListedImage, PushedImage, PushResponse, Variant
from kybern.images.references import Reference
from master.images import placement
from master.images.catalog import Catalog
from master.images.placement import Survey
from master.images.replicas import Replicas, check_available

log = logging.getLogger(__name__)


class ImageStore:
    """Callers have authorized and validated. Every method raises StatusError."""

    def __init__(self, catalog: Catalog, replicas: Replicas, clock: Clock) -> None:
        self.catalog = catalog
        self.replicas = replicas
        self._clock = clock
        self._reported: set[str] = set()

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
        await self.catalog.put(image)
        if self._clock.monotonic() - touched >= manifests.UNUSED_TIMEOUT:
            raise errors.unavailable("the master has stalled during the push")
        return PushResponse(image.digest, copies, warnings=self._warnings(image, survey, copies))

    def _warnings(self, image: PushedImage, survey: Survey, copies: int) -> list[str]:
        warnings = []
        if copies < placement.COPIES:
            node = next(iter(survey.stored)).node
            warnings.append(f"only {node} has the image; it is copied as soon as a second node is Ready")
        if survey.outdated:
            warnings.append(f"{survey.outdated[0].node} cannot run pushed images until Kybern is upgraded there")
        platforms = [variant.platform for variant in image.variants]
        built = {"", *(platform.split("/")[1] for platform in platforms)}
        if others := sorted({agent.architecture for agent in self.replicas.agents()} - built):
            hint = f"`docker build --platform linux/{others[0]}` builds for them"
            warnings.append(f"the image is for {', '.join(platforms)}, but there are {others[0]} nodes; {hint}")
        return warnings

    async def listing(self) -> Sequence[ListedImage]:
        """All images that can be read."""
        images, _ = await self.catalog.all()
        survey = await self.replicas.survey() if images else Survey()
        listed = []
        for image in images:
            blobs, name = manifests.blobs_of(image.variants), references.parse(image.name).familiar
            size, platforms = sum(blob.size for blob in blobs), [variant.platform for variant in image.variants]
            listed.append(
                ListedImage(name, image.digest, size, platforms, _copies(survey, blobs), image.pushed, image.user)
            )
        return sorted(listed, key=lambda image: image.name)

    async def maintain(self) -> None:
        """Delete unused blobs, and copy those that too few nodes have. Masters may do this at the same time."""
        # In this order: a push that the names do not show yet touches its blobs, and then nodes refuse to delete them.
        survey = await self.replicas.survey()
        images, unreadable = await self.catalog.all()
        used = {blob: image.name for image in images for blob in manifests.blobs_of(image.variants)}
        problems = {f"no layers are collected while the entry of {name} cannot be read" for name in unreadable}
        for agent, copies in ({} if unreadable else placement.garbage(survey, used)).items():
            try:
                for stored in copies:
                    await self.replicas.client.delete(agent.target, stored)
                log.info("collected %d unused image blobs on %s", len(copies), agent.node)
            except StatusError as error:
                problems.add(f"unused layers stay on {agent.node}: {error.message}")
        for blob, name in used.items():
            try:
                if not await self.replicas.replicate(blob, survey):
                    problems.add(f"no Ready node has all layers of {name}; if none returns, push it again")
            except StatusError as error:
                problems.add(f"{name} has one copy: {error.message}")
        for problem in sorted(problems - self._reported):
            log.warning("%s", problem)
        self._reported = problems


def _copies(survey: Survey, blobs: Sequence[Blob]) -> int:
    return min(len(survey.holders(blob)) for blob in blobs)
