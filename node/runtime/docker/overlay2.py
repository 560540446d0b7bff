"""The layers of Docker's storage driver overlay2, read from the engine's folder. Functions block.

The engine's API has no call that checks a layer.
"""

from __future__ import annotations

import base64
import errno
import gzip
import hashlib
import json
import os
import zlib
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from kybern import atomic_file
from kybern.linux import open_regular
from node.runtime.layers.model import WHITEOUT, Layer, chain_ids, names_of

_CHUNK_BYTES = 256 << 10
# In the engine's record of an archive, a line of this type holds headers. The other lines stand for files.
_RAW_BYTES = 2
_UNREADABLE = (EOFError, ValueError, zlib.error)


def layers(root: Path, image_id: str) -> list[Layer]:
    """See `LayerStore`.

    Raises:
        OSError: when the engine's records cannot be read.
    """
    records = root / "image/overlay2"
    config = json.loads((records / "imagedb/content" / image_id.replace(":", "/")).read_bytes())
    diff_ids = config["rootfs"].get("diff_ids") or []
    found = []
    for diff_id, chain_id in zip(diff_ids, chain_ids(diff_ids), strict=True):
        record = records / "layerdb" / chain_id.replace(":", "/")
        folder = root / "overlay2" / (record / "cache-id").read_text() / "diff"
        found.append(Layer(diff_id, folder, is_intact=partial(_is_intact, folder, record, diff_id)))
    return found


def restore_links(root: Path) -> None:
    """Rewrite the files `link` and `lower` that a power cut has emptied. Older engines do not sync them.

    Raises:
        OSError: when the engine's records cannot be read.
    """
    records = {f"sha256:{path.name}": path for path in root.glob("image/overlay2/layerdb/sha256/*")}
    folders = {key: root / "overlay2" / (path / "cache-id").read_text() for key, path in records.items()}
    links = {link.readlink().parent.name: link.name for link in root.glob("overlay2/l/*")}
    for key, folder in folders.items():
        if _is_empty(folder / "link"):
            atomic_file.write(folder / "link", links[folder.name].encode(), mode=0o644)
        if _is_empty(folder / "lower"):
            lower, below = [], key
            while (parent := records[below] / "parent").exists():
                below = parent.read_text()
                lower.append(f"l/{links[folders[below].name]}")
            atomic_file.write(folder / "lower", ":".join(lower).encode(), mode=0o644)


def _is_empty(path: Path) -> bool:
    return path.exists() and not path.read_bytes().strip(b"\0")


def _is_intact(folder: Path, record: Path, diff_id: str) -> bool:
    """Put the layer's archive together again, as `docker save` does, and compare its digest."""
    digest = hashlib.sha256()
    with suppress(FileNotFoundError, *_UNREADABLE):
        for entry in _entries(record):
            if entry["type"] == _RAW_BYTES:
                digest.update(base64.b64decode(entry["payload"] or ""))
            elif entry.get("size"):
                with open_regular(folder, _path_of(entry)) as file:
                    while chunk := file.read(_CHUNK_BYTES):
                        digest.update(chunk)
        if f"sha256:{digest.hexdigest()}" == diff_id:
            return True
    with suppress(*_UNREADABLE):
        if _drops_data(record):
            raise OSError(errno.ENODATA, "The layer's files do not hold all the data of its archive")
    return False


def _drops_data(record: Path) -> bool:
    """Whether even a healthy folder lacks some data: that of a whiteout, or of a file that a later entry replaces."""
    with_data: set[str] = set()
    for entry in _entries(record):
        if entry["type"] != _RAW_BYTES:
            if (path := _path_of(entry)) in with_data:
                return True
            if entry.get("size"):
                with_data.add(path)
    return any(f"/{WHITEOUT}" in f"/{path}" for path in with_data)


def _entries(record: Path) -> Iterator[dict[str, Any]]:
    with gzip.open(record / "tar-split.json.gz") as lines:
        yield from map(json.loads, lines)


def _path_of(entry: dict[str, Any]) -> str:
    return "/".join(names_of(entry.get("name") or os.fsdecode(base64.b64decode(entry.get("name_raw", "")))))
