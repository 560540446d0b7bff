"""Finds an image's layers in its manifest and its configuration."""

from __future__ import annotations

import platform
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec

from kybern.formats.image_archive import ARCHITECTURES
from kybern.images.manifests import Descriptor
from node.runtime.interface import ContainerRuntimeError

_MAX_DOCUMENT_BYTES = 4 << 20
_MAX_MANIFESTS = 64


class Source(Protocol):
    """Where an image comes from. Every method raises ContainerRuntimeError."""

    async def manifest(self, digest: str) -> tuple[str, bytes]:
        """Media type and contents of a manifest; without a digest, of the image's own manifest or index."""
        ...

    def blob(self, digest: str) -> AsyncGenerator[bytes, None]:
        """A layer or a config."""
        ...


@dataclass(frozen=True, slots=True)
class Contents:
    """The digest of an image's configuration, and for each layer its blob and its uncompressed digest."""

    config: str
    layers: Sequence[Descriptor]
    diff_ids: Sequence[str]


class _Entry(msgspec.Struct):
    digest: str
    platform: dict[str, Any] | None = None

    def is_foreign(self) -> bool:
        return (self.platform or {}).get("architecture") != ARCHITECTURES.get(platform.machine(), platform.machine())


class _ManifestOrIndex(msgspec.Struct):
    config: Descriptor | None = None
    layers: list[Descriptor] | None = None
    manifests: list[_Entry] | None = None


class _RootFs(msgspec.Struct):
    diff_ids: list[str] | None = None


class _Config(msgspec.Struct):
    rootfs: _RootFs


async def read(source: Source, digest: str, config: str = "") -> Contents:
    """The image below a manifest or an index that has this configuration; without one, the image for this machine.

    Raises:
        ContainerRuntimeError: when there is none, or the source fails.
    """
    pending = [digest]
    for _ in range(_MAX_MANIFESTS):
        if not pending:
            break
        try:
            found = msgspec.json.decode((await source.manifest(pending.pop(0)))[1], type=_ManifestOrIndex)
            pending += [entry.digest for entry in sorted(found.manifests or (), key=_Entry.is_foreign)]
            if found.config is not None and config in ("", found.config.digest):
                rootfs = msgspec.json.decode(await document(source.blob(found.config.digest)), type=_Config).rootfs
                if len(layers := found.layers or []) == len(diff_ids := rootfs.diff_ids or []):
                    return Contents(found.config.digest, layers, diff_ids)
        except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
            raise ContainerRuntimeError(f"the image's manifest or configuration is not valid: {error}") from error
        except ContainerRuntimeError as failure:
            # A runtime keeps only the manifests for its own platform.
            if not failure.gone:
                raise
    raise ContainerRuntimeError(f"no manifest lists the layers of the image {config or digest}")


async def layer(source: Source, diff_id: str) -> AsyncGenerator[bytes, None]:
    """The archive of a layer of a source's own image. Raises ContainerRuntimeError."""
    image = await read(source, "")
    if diff_id not in image.diff_ids:
        raise ContainerRuntimeError(f"the image no longer has the layer {diff_id}")
    async with aclosing(source.blob(image.layers[image.diff_ids.index(diff_id)].digest)) as chunks:
        async for chunk in chunks:
            yield chunk


async def document(chunks: AsyncGenerator[bytes, None]) -> bytes:
    """A whole manifest or configuration. Raises ContainerRuntimeError."""
    data = bytearray()
    async with aclosing(chunks):
        async for chunk in chunks:
            data += chunk
            if len(data) > _MAX_DOCUMENT_BYTES:
                raise ContainerRuntimeError("the image's manifest or configuration is too large")
    return bytes(data)
