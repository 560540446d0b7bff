"""The names and manifests of pushed images, in the store."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace

import msgspec

from kybern.api import errors
from kybern.api.records.ages import Age
from kybern.client.paging import pages
from kybern.client.store import (
    CompactedError,
    Compare,
    Delete,
    KeyValue,
    Put,
    StoreClient,
    StoreRefusedError,
    StoreUnavailableError,
    Target,
    prefix_end,
)
from kybern.config.models import MAX_IMAGES
from kybern.images import manifests
from kybern.images.manifests import Blob, PushedImage
from kybern.images.references import Reference
from kybern.struct import replace as changed
from master.images.expiry import BackupNeeds, Tag
from master.images.keys import BACKUP_NEEDS, EVER_PUSHED, IMAGES, UPLOADS

# Seconds that a push may take from the end of an upload until its image has a name. After that it uploads again.
_UPLOAD_TTL = 6 * 3600
_CHANGED = Put(EVER_PUSHED, b"true", reserve=True)


class Catalog:
    """Reads are linearizable. Every method raises StatusError when the store fails."""

    def __init__(self, store: StoreClient) -> None:
        self._store = store

    async def begin_push(self, name: Reference) -> None:
        """Check that there is room for a name, and make sure that blobs get collected.

        Raises:
            StatusError: 422 when there are too many images.
        """
        with _store_errors():
            count = (await self._store.range(IMAGES, prefix_end(IMAGES), limit=1)).count
            if count >= MAX_IMAGES and not (await self._store.range(_key(name))).items:
                text = f"the cluster holds {MAX_IMAGES} images, which is the limit; remove some"
                raise errors.StatusError(422, errors.Reason.INVALID, text)
            if not (await self._store.range(EVER_PUSHED)).items:
                await self._store.txn((), [Put(EVER_PUSHED, b"true")])

    async def note_upload(self, name: Reference, blob: Blob) -> None:
        """Let all masters know that a user of this repository has sent a blob's content."""
        with _store_errors():
            await self._store.txn((), [Put(_upload_key(name, blob), b"", await self._store.lease_grant(_UPLOAD_TTL))])

    async def was_uploaded(self, name: Reference, blob: Blob) -> bool:
        """Whether `note_upload` was called lately."""
        with _store_errors():
            return bool((await self._store.range(_upload_key(name, blob))).items)

    async def put(self, image: PushedImage) -> None:
        """Store an image, in place of any of its name."""
        with _store_errors():
            await self._store.txn((), [_put(image), Put(EVER_PUSHED, b"true")])

    async def remove(self, name: Reference) -> bool:
        """Remove an image; False if there is none."""
        with _store_errors():
            absent = Compare(_key(name), Target.VERSION, 0)
            return not (await self._store.txn([absent], (), [Delete(_key(name)), _CHANGED])).succeeded

    async def expire(self, tag: Tag) -> bool:
        """Remove an image, unless its entry has changed since it was read; returns whether it was removed."""
        return await self._change(tag, lambda _: [Delete(_key(tag.name)), _CHANGED])

    async def mark(self, tag: Tag, unused: Age | None) -> None:
        """Note for how long nothing has run an image, unless its entry has changed since it was read."""
        await self._change(tag, lambda image: [_put(changed(image, unused=unused)), _CHANGED])

    async def _change(self, tag: Tag, writes: Callable[[PushedImage], list[Put | Delete]]) -> bool:
        with _store_errors():
            for pair in (await self._store.range(_key(tag.name))).items:
                if (image := _decode(pair)) is not None and Tag.of(image) == tag:
                    unchanged = Compare(pair.key, Target.MOD_REVISION, pair.mod_revision)
                    return (await self._store.txn([unchanged], writes(image))).succeeded
        return False

    async def touch(self) -> None:
        """Change the version, so that the blobs are compared with the catalog."""
        with _store_errors():
            await self._store.txn((), [_CHANGED])

    async def version(self) -> tuple[int, ...]:
        """A value that differs after each change. The count shows most of those of masters that do not say so."""
        with _store_errors():
            count = (await self._store.range(IMAGES, prefix_end(IMAGES), limit=1)).count
            return count, *(pair.mod_revision for pair in (await self._store.range(EVER_PUSHED)).items)

    async def backups(self) -> BackupNeeds | None:
        """What the cluster's kept backups need; None if that is not known."""
        with _store_errors():
            pairs = (await self._store.range(BACKUP_NEEDS)).items
        try:
            return msgspec.json.decode(pairs[0].value, type=BackupNeeds) if pairs else None
        except msgspec.MsgspecError:
            return None

    async def note_backups(self, needs: BackupNeeds) -> None:
        """Store what the cluster's kept backups need. A store that is at its quota must still be backed up."""
        with _store_errors():
            await self._store.txn((), [Put(BACKUP_NEEDS, msgspec.json.encode(needs), reserve=True)])

    async def find(self, reference: Reference) -> PushedImage | None:
        """The image that a pod means. A digest wins over a tag.

        Raises:
            StatusError: 500 when the entry of its tag cannot be read.
        """
        if reference.digest:
            images, _ = await self.all(f"{reference.repository}:")
            if tagged := next((image for image in images if image.digest == reference.digest), None):
                return tagged
            reference = replace(reference, tag="")
        with _store_errors():
            pairs = (await self._store.range(_key(reference))).items
        image = _decode(pairs[0]) if pairs else None
        if pairs and image is None:
            raise errors.internal(f"the entry of the pushed image {reference} cannot be read; push it again")
        return image

    async def all(self, prefix: str = "") -> tuple[list[PushedImage], list[str]]:
        """The images whose full names start so, at one revision, and the names of those that cannot be read."""
        images: list[PushedImage] = []
        unreadable: list[str] = []
        start = IMAGES + prefix.encode()
        with _store_errors():
            async for page in pages(self._store, start, prefix_end(start)):
                for pair in page.items:
                    if (image := _decode(pair)) is not None:
                        images.append(image)
                    else:
                        unreadable.append(pair.key.removeprefix(IMAGES).decode(errors="replace"))
        return images, unreadable


def _key(name: Reference) -> bytes:
    return IMAGES + str(name).encode()


def _upload_key(name: Reference, blob: Blob) -> bytes:
    return UPLOADS + f"{name.repository}@{blob.digest}".encode()


def _put(image: PushedImage) -> Put:
    return Put(IMAGES + image.name.encode(), msgspec.json.encode(image))


def _decode(pair: KeyValue) -> PushedImage | None:
    try:
        image = msgspec.json.decode(pair.value, type=PushedImage)
        return image if manifests.blobs_of(image.variants) else None
    except msgspec.MsgspecError:
        return None


@contextmanager
def _store_errors() -> Iterator[None]:
    try:
        yield
    except (StoreUnavailableError, StoreRefusedError, CompactedError) as error:
        raise errors.unavailable(f"the store does not answer: {error}") from error
