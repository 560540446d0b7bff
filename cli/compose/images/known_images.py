"""Caches the manifests of Docker's built images on this computer. Docker reveals them only by saving the whole image.

The id of a built image is a digest of its content, so its entry never goes stale. An entry that is missing or damaged
costs only time.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from cli.cluster.host.paths import cache_folder
from kybern.images.manifests import Variant, check_variants, is_digest

MAX_BYTES = 1 << 20


def variants_of(image_id: str) -> list[Variant]:
    """Return the cached manifests of an image, or none if the cache lacks them."""
    with suppress(OSError, RuntimeError, ValueError, msgspec.MsgspecError):
        variants = msgspec.json.decode(_file(image_id).read_bytes(), type=list[Variant])
        check_variants(variants)
        return variants
    return []


def remember(image_id: str, variants: list[Variant]) -> None:
    """Cache an image's manifests if the cache can be written, and delete the oldest entries beyond `MAX_BYTES`."""
    with suppress(OSError, RuntimeError, ValueError):
        file = _file(image_id)
        file.parent.mkdir(0o700, parents=True, exist_ok=True)
        file.write_bytes(msgspec.json.encode(variants))
        size = 0
        for entry in sorted(file.parent.iterdir(), key=os.path.getmtime, reverse=True):
            if (size := size + entry.stat().st_size) > MAX_BYTES:
                entry.unlink()


def _file(image_id: str) -> Path:
    """Return the path of an image's entry.

    Raises ValueError for a tag, which may later stand for another image, and RuntimeError without a home directory.
    """
    if not is_digest(image_id):
        raise ValueError(image_id)
    return cache_folder() / "images" / image_id.partition(":")[2]
