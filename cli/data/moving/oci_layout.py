"""Writes an image as an OCI layout in a tar, which skopeo and `kybern image push --archive` read."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterable, Callable

import msgspec

from kybern.backups.archives import END, header, member, padding
from kybern.errors import UserError
from kybern.images import manifests, references
from kybern.images.manifests import Blob, PushedImage, Variant


async def write(
    image: PushedImage, blobs: AsyncIterable[tuple[Blob, AsyncIterable[bytes]]], out: Callable[[bytes], object]
) -> None:
    """Write an image's OCI archive to `out`. `blobs` yields the image's blobs with their content, in any order.

    Raises:
        UserError: when a blob is missing or damaged. The archive then has no end.
    """
    reference, missing = references.parse(image.name), set(manifests.blobs_of(image.variants))
    documents = [variant.manifest.encode() for variant in image.variants]
    entry, *others = entries = list(map(_entry, image.variants))
    if others:
        documents.append(data := _index(entries))
        entry = {"mediaType": manifests.OCI_INDEX, "digest": manifests.digest_of(data), "size": len(data)}
    if reference.tag:
        entry["annotations"] = {
            "io.containerd.image.name": image.name,
            "org.opencontainers.image.ref.name": reference.tag,
        }
    out(member("oci-layout", b'{"imageLayoutVersion":"1.0.0"}') + member("index.json", _index([entry])))
    for data in documents:
        out(member(_path(manifests.digest_of(data)), data))
    async for blob, chunks in blobs:
        digest = hashlib.sha256()
        out(header(_path(blob.digest), blob.size))
        async for chunk in chunks:
            digest.update(chunk)
            out(chunk)
        if f"sha256:{digest.hexdigest()}" != blob.digest:
            raise UserError(f"the layer {blob.digest} of image {reference.familiar} is damaged")
        out(padding(blob.size))
        missing.discard(blob)
    if missing:
        raise UserError(f"the layer {min(blob.digest for blob in missing)} of image {reference.familiar} is missing")
    out(END)


def _entry(variant: Variant) -> dict[str, object]:
    platform = dict(zip(("os", "architecture", "variant"), variant.platform.split("/"), strict=False))
    size = len(variant.manifest.encode())
    return {"mediaType": variant.parsed().media_type, "digest": variant.digest, "size": size, "platform": platform}


def _index(entries: list[dict[str, object]]) -> bytes:
    return msgspec.json.encode({"schemaVersion": 2, "mediaType": manifests.OCI_INDEX, "manifests": entries})


def _path(digest: str) -> str:
    return "blobs/" + digest.replace(":", "/")
