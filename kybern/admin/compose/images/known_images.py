"""Remembers on this computer the manifests of Docker's images, which only saving a whole image tells.

The id of a built image is a digest of its content, so its entry never goes stale. One that is missing or damaged costs
only time.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from kybern.admin.host.paths import cache_folder
from kybern.images.manifests import Variant, check_variants, is_digest

MAX_BYTES = 1 << 20


def variants_of(image_id: str) -> list[Variant]:
    """What was remembered of an image; empty if nothing was."""
    with suppress(OSError, RuntimeError, ValueError, msgspec.MsgspecError):
        variants = msgspec.json.decode(_file(image_id).read_bytes(), type=list[Variant])
        check_variants(variants)
        return variants
    return []


def remember(image_id: str, variants: list[Variant]) -> None:
    """Add an image if that is possible, and forget the oldest ones."""
    with suppress(OSError, RuntimeError, ValueError):
        file = _file(image_id)
        file.parent.mkdir(0o700, parents=True, exist_ok=True)
        file.write_bytes(msgspec.json.encode(variants))
        size = 0
        for entry in sorted(file.parent.iterdir(), key=os.path.getmtime, reverse=True):
            if (size := size + entry.stat().st_size) > MAX_BYTES:
                entry.unlink()


def _file(image_id: str) -> Path:
    """Raises ValueError for a name, which may come to stand for another image, and RuntimeError without a home."""
    if not is_digest(image_id):
        raise ValueError(image_id)
    return cache_folder() / "images" / image_id.partition(":")[2]
