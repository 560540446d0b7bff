"""Writes a build into Kybern's cache, as BuildKit does."""

from __future__ import annotations

import gzip
import json
from pathlib import Path

from cli.compose.images import layouts
from kybern.images.manifests import OCI_CONFIG, OCI_LAYER, digest_of
from tests.image_archives import config


def build(name: str, *contents: bytes, image_id: str = "") -> Path:
    """Write a build with a layer for each of `contents`, and return the file of the last layer.

    Unless `image_id` is given, the digest of that layer's content is the image's id.
    """

    def blob(media_type: str, data: bytes) -> dict[str, object]:
        (blobs / digest_of(data)[7:]).write_bytes(data)
        return {"mediaType": media_type, "digest": digest_of(data), "size": len(data)}

    folder = Path(layouts.options_for(name)[0].partition("dest=")[2])
    (blobs := folder / "blobs/sha256").mkdir(parents=True, exist_ok=True)
    layers = [blob(f"{OCI_LAYER}+gzip", gzip.compress(content, mtime=0)) for content in contents]
    blob("", json.dumps({"schemaVersion": 2, "config": blob(OCI_CONFIG, config(contents)), "layers": layers}).encode())
    (folder / "index.json").write_text(digest_of(contents[-1]))
    layouts.note(name, digest_of(config(contents)), image_id or digest_of(contents[-1]))
    return blobs / str(layers[-1]["digest"])[7:]
