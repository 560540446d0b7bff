"""Pushes the images that a restored namespace names, if the backup has them and the cluster does not.

Pushed images are those that users have uploaded to the cluster itself, so no registry has them. A cluster backup has
their records among the store's keys, and their blobs in a tar archive in the repository `IMAGES`. The export and import
of a namespace select their images with the same functions.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from cli.data.backups.restoring.source import Source
from cli.shared import reporting
from cli.shared.reporting import Report
from kybern.api.errors import StatusError
from kybern.api.records.backups.volume_backups import Backup
from kybern.backups import archives
from kybern.backups.cluster_state import IMAGES_KEYS, IMAGES_TAG, SavedState, Stored
from kybern.backups.destination import IMAGES
from kybern.backups.errors import BackupError
from kybern.backups.restic import Restic
from kybern.backups.restore import namespace_objects
from kybern.client.rest import Api
from kybern.images import manifests, push, references
from kybern.images.manifests import Blob, BlobList, ListedImage, PushedImage, PushRequest, PushResponse
from kybern.images.references import Reference

_COMMIT_TIMEOUT = 3600.0


def named_by(objects: Iterable[Stored]) -> list[Reference]:
    """Return the image references in these objects' pod specs, ignoring rollout history. Pure."""
    named = set()
    for spec in map(namespace_objects.pod_spec, (o for o in objects if o.plural not in namespace_objects.HISTORY)):
        for container in (*(spec.get("containers") or ()), *(spec.get("initContainers") or ())):
            with contextlib.suppress(ValueError):
                named.add(references.parse(container.get("image", "")))
    return sorted(named, key=str)


def pushed_in(state: SavedState) -> list[PushedImage]:
    """Return the records of the pushed images in a backup, skipping those that cannot be decoded. Pure."""
    images = []
    for value in (value for key, value in state.keys.items() if key.startswith(IMAGES_KEYS)):
        with contextlib.suppress(ValueError):
            images.append(msgspec.json.decode(value, type=PushedImage))
    return images


def _uses(
    saved: Iterable[PushedImage], objects: Iterable[Stored]
) -> Iterator[tuple[PushedImage, Reference, list[Reference]]]:
    """Yield each saved image, with its name and the objects' references to the same repository."""
    named = named_by(objects)
    for image in saved:
        with contextlib.suppress(ValueError):
            own = references.parse(image.name)
            yield image, own, [use for use in named if use.repository == own.repository]


def wanted(
    saved: Iterable[PushedImage], objects: Iterable[Stored], present: Sequence[ListedImage]
) -> dict[str, PushedImage]:
    """Return the saved images that these objects use and the cluster lacks, keyed by the name to push them as. Pure."""
    images, taken = {}, {image.name: image.digest for image in present}
    for image, own, uses in _uses(saved, objects):
        if any(use.digest == image.digest for use in uses) and image.digest not in taken.values():
            # The objects name this image by digest, but a push needs a tag. If the saved tag names another image in
            # this cluster, a new tag is made up, so that the existing tag does not move.
            free = not own.digest and own.familiar not in taken
            images[own.familiar if free else f"{own.familiar_repository}:restored-{image.digest[7:19]}"] = image
        elif own.familiar not in taken and any(not use.digest and use == own for use in uses):
            images[own.familiar] = image
    return images


def retagged(saved: Iterable[PushedImage], objects: Iterable[Stored], present: Sequence[ListedImage]) -> list[str]:
    """Return the tags that these objects use, and that name another image in the cluster than in the backup. Pure."""
    taken = {image.name: image.digest for image in present}
    return [
        own.familiar
        for image, own, uses in _uses(saved, objects)
        if own in uses and taken.get(own.familiar, image.digest) != image.digest
    ]


async def push_missing(
    api: Api, source: Source, state: SavedState, backup: Backup, objects: Sequence[Stored], tell: Report
) -> list[str]:
    """Push the backup's images that these objects use and the cluster lacks. Return a message for each failure."""
    if not any(key.startswith(IMAGES_KEYS) for key in state.keys):
        return []
    failures, present = [], await push.list_images(api)
    for name in retagged(pushed_in(state), objects, present):
        tell(reporting.warning(f"image {name} differs from the backup, and is used as it is"))
    for name, image in wanted(pushed_in(state), objects, present).items():
        try:
            await _push(api, source, backup.tags.get(IMAGES_TAG, ""), name, image)
            tell(f"image {name}: restored")
        except (BackupError, StatusError) as error:
            failures.append(f"image {name}: {error}")
    return failures


async def _push(api: Api, source: Source, snapshot: str, name: str, image: PushedImage) -> None:
    """Upload an image's missing blobs from a backup to the cluster, and register the image under `name`."""
    listed = msgspec.json.encode(BlobList(manifests.blobs_of(image.variants)))

    async def missing() -> list[Blob]:
        """Ask the cluster which of the image's blobs it lacks. Asking also protects the other blobs from removal."""
        answer = await api.ask("POST", manifests.MISSING_PATH, {"name": name}, listed)
        return msgspec.json.decode(answer, type=BlobList).blobs

    if (blobs := await missing()) and snapshot:
        restic = Restic(await source.destination.repository(IMAGES).access(), source.cache)
        async with archives.reading(restic, snapshot) as archive:
            while blobs and (entry := await archive.next()) is not None:
                if Blob(entry.name, entry.size) in blobs:
                    query = {"name": name, "digest": entry.name, "size": str(entry.size)}
                    await api.upload(manifests.BLOB_PATH, query, archive.chunks())
                    blobs = await missing()
    body = msgspec.json.encode(PushRequest(image.variants))
    answer = await api.ask("PUT", manifests.IMAGES_PATH, {"name": name}, body, seconds=_COMMIT_TIMEOUT)
    if lacking := msgspec.json.decode(answer, type=PushResponse).missing:
        raise BackupError(f"the backup lacks its layer {lacking[0].digest}")
