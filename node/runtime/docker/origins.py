"""Tells the images that came from a registry from those that were built or loaded on this node.

With containerd's image store, an engine shows a `REPOSITORY@DIGEST` for both, but no other node can pull the latter by
it. Only containerd knows the difference: it labels what it has pulled or pushed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import grpc

from kybern.pb.cri.containerd_content_pb2 import InfoRequest
from kybern.pb.cri.containerd_content_pb2_grpc import ContentStub
from kybern.rpc.credentials import DIRECT_OPTIONS
from node.runtime.docker import calls, timeouts
from node.runtime.docker.client import EngineClient
from node.runtime.interface import Image

_IN_CONTAINERD = ["driver-type", "io.containerd.snapshotter.v1"]
_SOURCE_LABEL = "containerd.io/distribution.source."


def uses_containerd_store(info: Mapping[str, Any]) -> bool:
    """Whether an engine keeps its images in containerd, by its answer to GET /info. Pure."""
    return _IN_CONTAINERD in (info.get("DriverStatus") or ())


class Origins:
    """Asks one engine's containerd."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        # What the engine says of the containerd that has its images. Empty if there is none, None until it is asked.
        self._containerd: Mapping[str, Any] | None = None
        self._from_registries: set[str] = set()

    async def checked(self, image: Image) -> Image:
        """The image, without its digests if no registry has had it. If containerd does not tell, they stay."""
        if not image.digests or image.id in self._from_registries:
            return image
        if self._containerd is None:
            info = await self._client.call(calls.info)
            self._containerd = (info.get("Containerd") or {}) if uses_containerd_store(info) else {}
        if not self._containerd or (labels := await _labels(self._containerd, image.id)) is None:
            return image
        if not any(label.startswith(_SOURCE_LABEL) for label in labels):
            return replace(image, digests=())
        self._from_registries.add(image.id)
        return image

    def forget(self, image_id: str) -> None:
        """Note that an image has been removed."""
        self._from_registries.discard(image_id)


async def _labels(containerd: Mapping[str, Any], digest: str) -> list[str] | None:
    """The keys of the labels of a manifest, whose digest is the image's id. None if containerd does not answer."""
    metadata = (("containerd-namespace", containerd["Namespaces"]["Containers"]),)
    async with grpc.aio.insecure_channel(f"unix:{containerd['Address']}", DIRECT_OPTIONS) as channel:
        try:
            request = InfoRequest(digest=digest)
            response = await ContentStub(channel).Info(request, metadata=metadata, timeout=timeouts.HEALTH)
        except grpc.aio.AioRpcError:
            return None
    return list(response.info.labels)
