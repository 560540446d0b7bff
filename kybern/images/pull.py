"""Reads pushed images back through the REST API. The functions raise StatusError."""

from __future__ import annotations

from collections.abc import AsyncGenerator

import msgspec

from kybern.api.errors import StatusError
from kybern.client.rest import Api
from kybern.images import manifests, references
from kybern.images.manifests import Blob, PushedImage
from kybern.images.references import Reference

_SILENCE_TIMEOUT = 120.0


async def find(api: Api, reference: Reference) -> PushedImage | None:
    """The pushed image that a pod would get for a reference."""
    try:
        answer = await api.ask("GET", manifests.MANIFESTS_PATH, {"name": str(reference)})
    except StatusError as error:
        # Without a name, it is the path that was not found.
        if error.code != 404 or not error.name:
            raise
        return None
    return msgspec.json.decode(answer, type=PushedImage)


def blob(api: Api, image: PushedImage, part: Blob) -> AsyncGenerator[bytes, None]:
    """The content of one of an image's blobs. The caller checks its digest."""
    query = {"name": f"{references.parse(image.name).repository}@{image.digest}", "digest": part.digest}
    return api.stream(manifests.BLOB_PATH, query, _SILENCE_TIMEOUT)
