"""What a runtime tells about the unpacked layers of its images."""

from __future__ import annotations

import posixpath
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path
from typing import Protocol, runtime_checkable

from kybern.images.manifests import digest_of

# In an archive, a name with this prefix stands for a deletion.
WHITEOUT = ".wh."

# Reads a layer's tar archive, which may be compressed. Raises ContainerRuntimeError.
Archive = Callable[[], AsyncGenerator[bytes, None]]


@dataclass(frozen=True, slots=True)
class Layer:
    """A lower folder of overlayfs. The runtime deletes the folder's parent together with it."""

    # The digest of its uncompressed archive.
    diff_id: str
    folder: Path
    # Where containerd keeps the archive, unless it has discarded it.
    archive: Path | None = None
    # Docker keeps enough to tell whether the files are right. This blocks, and raises OSError if it cannot tell.
    is_intact: Callable[[], bool] | None = None


@runtime_checkable
class LayerStore(Protocol):
    """Implemented by runtimes that keep images on the node's disk. Methods raise ContainerRuntimeError."""

    async def image_layers(self, image_id: str) -> Sequence[Layer]:
        """The lowest layer first. Empty if the image is not unpacked for overlayfs, or the runtime does not tell."""
        ...

    async def image_directory(self) -> Path:
        """See `Runtime`."""
        ...


def chain_ids(diff_ids: Sequence[str]) -> list[str]:
    """The names under which runtimes keep layers. Each stands for a layer with all those below it."""
    return list(accumulate(diff_ids, lambda below, layer: digest_of(f"{below} {layer}".encode())))


def make_folder(folder: Path) -> None:
    """Make a layer's folder, or a folder in it, if it is missing. Raises OSError."""
    if not folder.is_symlink() and not folder.exists():
        folder.mkdir(parents=True)
        folder.chmod(0o755)


def names_of(path: str) -> tuple[str, ...]:
    """The parts of a path in an archive. They never lead upwards."""
    return tuple(name for name in posixpath.normpath(f"/{path}").split("/") if name)
