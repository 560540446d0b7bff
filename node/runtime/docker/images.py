"""A Docker engine's images, and what is read from their files."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kybern.clock import Clock
from node.runtime import pause
from node.runtime.docker import calls, convert, groups, overlay2, pull, timeouts
from node.runtime.docker import config as docker_config
from node.runtime.docker.client import EngineClient, with_reason
from node.runtime.docker.containers import Containers
from node.runtime.docker.errors import EngineError
from node.runtime.docker.image_files import ArchivedImage
from node.runtime.docker.origins import Origins, uses_containerd_store
from node.runtime.interface import (
    ContainerConfig,
    ContainerRuntimeError,
    Image,
    ImageFiles,
)
from node.runtime.layers.model import Layer
from node.runtime.references import normalize, parse
from node.runtime.tar import unpack

if TYPE_CHECKING:
    from node.runtime.rpc.client import CriClient
    from node.runtime.rpc.image_store import ImageStore

log = logging.getLogger(__name__)

# An engine reports that it stores images in containerd, but not containerd's root directory.
_CONTAINERD_ROOT = Path("/var/lib/containerd")


class Images:
    """Caches what never changes for an image's id, and the digests that pulls have given."""

    def __init__(self, client: EngineClient, containers: Containers, clock: Clock) -> None:
        self._client = client
        self._containers = containers
        self._containerd: CriClient | None = None
        self._origins = Origins(client)
        self._clock = clock
        # By image id and tag.
        self._tag_digests: dict[str, dict[str, str]] = {}
        self._users: dict[str, str] = {}
        # By image id and user.
        self._image_groups: dict[tuple[str, str], tuple[int, ...]] = {}

    async def get(self, reference: str) -> Image | None:
        """An image by name or id; None if the engine lacks it."""
        # The engine answers nonsense with nonsense.
        name = normalize(reference)
        inspected = await self._client.call(calls.inspect_image, reference)
        if inspected is None:
            return None
        image = await self._origins.checked(convert.image(inspected))
        return replace(image, tag_digest=self._tag_digests.get(image.id, {}).get(name, ""))

    async def all(self) -> Sequence[Image]:
        """All images except the pause image, which must not be garbage collected."""
        listed = await self._client.call(calls.list_images)
        images = [await self._origins.checked(convert.image(await self._with_user(item))) for item in listed]
        own = str(parse(pause.PAUSE_IMAGE))
        return [image for image in images if own not in image.tags]

    async def directory(self) -> Path:
        """Where the engine keeps images."""
        info = await self._client.call(calls.info)
        if uses_containerd_store(info) and await asyncio.to_thread(_CONTAINERD_ROOT.is_dir):
            return _CONTAINERD_ROOT
        return Path(info["DockerRootDir"])

    async def pull(self, reference: str, auth: Mapping[str, str] | None = None) -> Image:
        """Pull an image; see `Runtime.pull_image`."""
        with with_reason("ErrImagePull", gone=False):
            present = bool(parse(reference).digest) and await self.get(reference) is not None
            digest = await pull.pull(self._client, reference, auth, present=present)
        image = await self.get(reference)
        if image is None:
            raise ContainerRuntimeError(f"{reference} is missing after a successful pull", reason="ErrImagePull")
        self._tag_digests.setdefault(image.id, {})[normalize(reference)] = digest
        return replace(image, tag_digest=digest)

    async def layers(self, image_id: str) -> Sequence[Layer]:
        """See `LayerStore`."""
        info = await self._client.call(calls.info)
        if (store := self._containerd_store(info)) is not None:
            try:
                return await store.layers(image_id, "")
            except ContainerRuntimeError as failure:
                # The engine answers, so pods can run even if its containerd is out of the agent's reach.
                raise ContainerRuntimeError(str(failure)) from failure
        if info.get("Driver") != "overlay2":
            return []
        try:
            return await asyncio.to_thread(overlay2.layers, Path(info["DockerRootDir"]), image_id)
        except (OSError, ValueError, KeyError) as error:
            raise ContainerRuntimeError(f"the engine's records cannot be read: {error}") from error

    async def upper_folder(self, container_id: str) -> Path | None:
        """See `DockerLike`."""
        if (store := self._containerd_store(await self._client.call(calls.info))) is not None:
            try:
                return await store.upper_folder(container_id)
            except ContainerRuntimeError as failure:
                log.warning("the engine's containerd does not show the files of %s: %s", container_id, failure)
                return None
        try:
            driver = (await self._client.get(f"/containers/{container_id}/json")).get("GraphDriver") or {}
        except EngineError as error:
            if error.gone:
                return None
            raise
        return Path(driver["Data"]["UpperDir"]) if driver.get("Name") == "overlay2" else None

    def _containerd_store(self, info: Mapping[str, Any]) -> ImageStore | None:
        """Where the engine keeps images and the files of containers, if it leaves that to containerd."""
        if not uses_containerd_store(info) or not (containerd := info.get("Containerd")):
            return None
        from node.runtime.rpc.client import CriClient  # noqa: PLC0415 - loaded at the first use
        from node.runtime.rpc.image_store import ImageStore  # noqa: PLC0415

        self._containerd = self._containerd or CriClient(f"unix://{containerd['Address']}")
        return ImageStore(self._containerd, self._clock, containerd["Namespaces"]["Containers"])

    async def restore_links(self) -> None:
        """Repair what keeps the engine from mounting layers after a power cut."""
        try:
            await asyncio.to_thread(overlay2.restore_links, await self.directory())
        except (OSError, KeyError) as error:
            log.warning("the links between the engine's layers cannot be checked: %s", error)

    async def close(self) -> None:
        """Close the connection to the engine's containerd."""
        if self._containerd is not None:
            await self._containerd.close()

    async def remove(self, image_id: str) -> None:
        """Remove an image with all its names."""
        with with_reason("ImageInUse"):
            await self._client.call(calls.remove_image, image_id, seconds=timeouts.START)
        self._users.pop(image_id, None)
        self._tag_digests.pop(image_id, None)
        self._origins.forget(image_id)
        self._image_groups = {key: ids for key, ids in self._image_groups.items() if key[0] != image_id}

    async def rename(self, current: str, new: str) -> None:
        """Give an image the full name and tag `new` in place of `current`."""
        await self._client.call(calls.rename_image, current, new, seconds=timeouts.START)
        for digests in self._tag_digests.values():
            if current in digests:
                digests[new] = digests.pop(current)

    async def export(self, reference: str, directory: Path) -> None:
        """See `ImageExporter`."""
        with with_reason("ErrImagePull"):
            async with self._files_of(reference) as path, self._client.streams.open("GET", f"{path}/export") as body:
                await unpack(body, directory)

    async def config(self, image_id: str) -> bytes:
        """See `ImageReader.image_config`."""
        inspected = await self._client.call(calls.describe_image, image_id)
        platform = {"os": inspected.get("Os"), "architecture": inspected.get("Architecture")}
        return json.dumps({"config": inspected.get("Config"), **platform}).encode()

    @contextlib.asynccontextmanager
    async def files(self, image_id: str, scratch: Path) -> AsyncIterator[ImageFiles]:
        """See `ImageReader.image_files`."""
        async with self._files_of(image_id) as path:
            yield ArchivedImage(self._client, path, scratch)

    async def with_groups(self, config: ContainerConfig) -> ContainerConfig:
        """The configuration with the groups that its image gives the user; see `groups.py`."""
        user, _, group = config.security.user.partition(":")
        image = await self.get(config.image_id or config.image) if group else None
        if image is None:
            return config
        if (ids := self._image_groups.get((image.id, user))) is None:
            async with self._files_of(image.id) as path:
                files = [await groups.read_file(self._client, path, name) for name in ("/etc/passwd", "/etc/group")]
            ids = self._image_groups[image.id, user] = await asyncio.to_thread(groups.memberships, user, *files)
        together = tuple(dict.fromkeys((*ids, *config.security.supplemental_groups)))
        return replace(config, security=replace(config.security, supplemental_groups=together))

    @contextlib.asynccontextmanager
    async def _files_of(self, image: str) -> AsyncIterator[str]:
        """The API's path of a container that never starts, and so has the image's files."""
        body = {"Image": image, "Entrypoint": ["-"], "Labels": {docker_config.KIND: docker_config.KIND_TRIAL}}
        container_id = await self._client.call(calls.create, body, None, seconds=timeouts.START)
        try:
            yield await self._client.versioned(f"/containers/{container_id}")
        finally:
            await self._containers.remove(container_id)

    async def _with_user(self, listed: dict[str, Any]) -> dict[str, Any]:
        """The list lacks the default user, which never changes for an image's id."""
        if listed["Id"] not in self._users:
            inspected = await self._client.call(calls.inspect_image, listed["Id"]) or {}
            self._users[listed["Id"]] = str((inspected.get("Config") or {}).get("User") or "")
        return {**listed, "Config": {"User": self._users[listed["Id"]]}}
