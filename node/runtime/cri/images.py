"""The images of a CRI runtime, with the one of its sandboxes."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from kybern.clock import Clock
from kybern.pb.cri import runtime_pb2 as pb
from node.runtime.cri import (
    containerd_api,
    convert,
    crio_store,
    image_mounts,
    setup,
)
from node.runtime.cri.installation import Installation
from node.runtime.image_root import MountedImage
from node.runtime.interface import (
    ContainerRuntimeError,
    Image,
    ImageFiles,
)
from node.runtime.layers.keeper import LayerKeeper, of_pause
from node.runtime.layers.model import Layer
from node.runtime.references import normalize
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient, ignore_not_found, with_reason
from node.runtime.rpc.image_store import ImageStore

log = logging.getLogger(__name__)

_RENAME_INTERVAL = 0.05


class CriImages:
    """The part of `CriRuntime` that needs no container. Methods raise ContainerRuntimeError."""

    def __init__(self, client: CriClient, installation: Installation, clock: Clock) -> None:
        self._client = client
        self._installation = installation
        self._store = ImageStore(client, clock)
        self._image_ids: dict[str, str] = {}

    async def image(self, reference: str) -> Image | None:
        """See `Runtime`."""
        response = await self._image_status(normalize(reference), verbose=True)
        if not response.HasField("image"):
            return None
        image = convert.image(response.image, response.info)
        if self._installation.name == "containerd" and normalize(reference) in image.tags:
            with ignore_not_found():
                return replace(image, tag_digest=(await self._store.target(normalize(reference))).digest)
        return image

    async def image_directory(self) -> Path:
        """See `Runtime`."""
        response = await self._client.call(
            self._client.images.ImageFsInfo, pb.ImageFsInfoRequest(), seconds=REQUEST_TIMEOUT
        )
        if not response.image_filesystems:
            raise ContainerRuntimeError("the runtime does not report where it keeps images")
        return Path(response.image_filesystems[0].fs_id.mountpoint)

    async def images(self) -> Sequence[Image]:
        """All images except the pause image, which must not be garbage collected."""
        response = await self._client.call(
            self._client.images.ListImages, pb.ListImagesRequest(), seconds=REQUEST_TIMEOUT
        )
        settings = await self._installation.settings()
        own = normalize(settings.sandbox_image) if settings.sandbox_image else ""
        return [convert.image(item) for item in response.images if not item.pinned and own not in item.repo_tags]

    async def pull_image(self, reference: str, auth: Mapping[str, str] | None = None) -> Image:
        """The runtime itself gives up on a pull that makes no progress."""
        name = normalize(reference)
        request = pb.PullImageRequest(image=pb.ImageSpec(image=name))
        if auth:
            request.auth.username, request.auth.password = auth.get("username", ""), auth.get("password", "")
            request.auth.identity_token = auth.get("identitytoken", "")
        with with_reason("ErrImagePull", gone=False):
            await self._client.pull(request)
        return await self._pulled(reference)

    async def _pulled(self, reference: str) -> Image:
        image = await self.image(reference)
        if image is None:
            raise ContainerRuntimeError(f"{reference} is missing after a successful pull", reason="ErrImagePull")
        return image

    async def receive_image(self, source: str, name: str) -> Image:
        """See `ImageReceiver`. The CRI has no call that names an image."""
        if (config := (await self._installation.settings()).crio) is not None:
            await crio_store.pull_image(config, source, name)
            return await self._pulled(name)
        if self._installation.name != "containerd":
            raise ContainerRuntimeError(
                f"this needs Docker, containerd or CRI-O; this node runs {self._installation.name}"
            )
        image = await self.pull_image(source)
        digests = [digest for digest in image.digests if digest.startswith(f"{source.rpartition(':')[0]}@")]
        await self._store.rename(source, name, digests)
        await self._wait_for_name(name, image.id)
        return image

    async def _wait_for_name(self, name: str, image_id: str) -> None:
        """The CRI plugin learns of a new name a moment after containerd."""
        for _ in range(int(REQUEST_TIMEOUT / _RENAME_INTERVAL)):
            if (named := await self._image(name)) is not None and named.id == image_id:
                return
            await asyncio.sleep(_RENAME_INTERVAL)
        raise ContainerRuntimeError(f"containerd does not show the new name {name}", reason="ErrImagePull")

    async def image_layers(self, image_id: str) -> Sequence[Layer]:
        """See `LayerStore`."""
        if self._installation.name != "containerd":
            return []
        return await self._store.layers((await self._store.target(image_id)).digest, image_id)

    async def image_config(self, image_id: str) -> bytes:
        """See `ImageReader`."""
        return await containerd_api.image_config(self._client, image_id)

    @contextlib.asynccontextmanager
    async def image_files(self, image_id: str, scratch: Path) -> AsyncIterator[ImageFiles]:
        """See `ImageReader`."""
        async with image_mounts.mounted_image(self._store, image_id, scratch / "view"):
            yield MountedImage(scratch / "view")

    async def export_image(self, reference: str, directory: Path) -> None:
        """See `ImageExporter`."""
        if self._installation.name != "containerd":
            raise ContainerRuntimeError(
                f"image volumes need Docker or containerd; this node runs {self._installation.name}"
            )
        image = await self.image(reference)
        if image is None:
            raise ContainerRuntimeError(f"the image {reference} is not on this node", reason="ErrImagePull")
        await image_mounts.export_image(self._store, image.id, directory)

    async def _ensure_pause(self, name: str = "") -> None:
        settings = await self._installation.settings()
        if not (name := name or settings.sandbox_image) or await self._image(name) is not None:
            return
        if settings.crio is not None:
            await crio_store.import_pause(settings.crio)
        elif self._installation.name == "containerd":
            image_id = await setup.import_pause(self._store, name)
            await self._wait_for_name(name, image_id)
            await LayerKeeper(self).settle(image_id, of_pause)

    async def _recover_images(self) -> None:
        """Undo what a power cut has done to pulls and to the sandboxes' image. containerd 2 only pins that image."""
        try:
            await self._store.drop_interrupted_pulls()
        except (ContainerRuntimeError, OSError) as failure:
            log.warning("what interrupted pulls have left cannot be removed: %s", failure)
        listed = await self._client.call(
            self._client.images.ListImages, pb.ListImagesRequest(), seconds=REQUEST_TIMEOUT
        )
        for image_id in {image.id for image in listed.images} - {image.id for image in await self.images()}:
            await LayerKeeper(self).settle(image_id, of_pause)

    async def _image(self, reference: str) -> pb.Image | None:
        response = await self._image_status(reference, verbose=False)
        return response.image if response.HasField("image") else None

    async def _image_status(self, reference: str, *, verbose: bool) -> pb.ImageStatusResponse:
        request = pb.ImageStatusRequest(image=pb.ImageSpec(image=reference), verbose=verbose)
        response = pb.ImageStatusResponse()
        with ignore_not_found():
            response = await self._client.call(self._client.images.ImageStatus, request, seconds=REQUEST_TIMEOUT)
        return response

    async def _image_id(self, status: pb.ContainerStatus) -> str:
        """The id of what runs; older runtimes name it by digest, which means the same image for ever."""
        reference = status.image_id or status.image_ref
        if reference.startswith("sha256:") or not reference:
            return reference
        if reference not in self._image_ids:
            image = await self._image(reference)
            self._image_ids[reference] = image.id if image is not None else reference
        return self._image_ids[reference]
