"""Which blobs an image may name. Nodes keep one copy for all repositories, but the rights go by repository.

A digest is no secret, so knowing it must not be enough to put a layer into an image and read it back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from kybern.images import manifests, references
from kybern.images.manifests import Blob
from kybern.images.references import Reference
from master.images.catalog import Catalog

# Whether the user has a verb on the repository of this familiar name. An empty name stands for all.
May = Callable[[str, str], Awaitable[bool]]


async def has_all(may: May) -> bool:
    """Whether no blob is hidden from a user. Whoever may replace every image can run code in every pod."""
    return await may("create", "") or await may("get", "")


async def foreign(catalog: Catalog, name: Reference, blobs: Sequence[Blob], may: May) -> set[Blob]:
    """The blobs that a user must upload before an image names them, even if the nodes have them.

    Raises:
        StatusError: when the store fails.
    """
    if not blobs or await has_all(may):
        return set()
    left = {blob for blob in blobs if not await catalog.was_uploaded(name, blob)}
    # Most pushes need only their own repository, which is much less to read.
    for prefix in (f"{name.repository}:", ""):
        for image in (await catalog.all(prefix))[0] if left else ():
            if shared := left.intersection(manifests.blobs_of(image.variants)):
                owner = references.parse(image.name)
                if owner.repository == name.repository or await may("get", owner.familiar_repository):
                    left -= shared
            if not left:
                break
            await asyncio.sleep(0)
    return left
