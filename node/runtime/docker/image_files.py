"""Reads the files of an image through a container that never starts. The engine resolves links inside the image."""

from __future__ import annotations

import asyncio
import tempfile
from dataclasses import dataclass
from pathlib import Path

from node.runtime.docker import groups
from node.runtime.docker.client import EngineClient
from node.runtime.docker.errors import EngineError
from node.runtime.tar import unpack


@dataclass(frozen=True, slots=True)
class ArchivedImage:
    """Implements `ImageFiles`. `container_path` is the container's path in the engine's API."""

    client: EngineClient
    container_path: str
    scratch: Path

    async def text(self, path: str) -> str:
        """See `ImageFiles.text`."""
        return await groups.read_file(self.client, self.container_path, path)

    async def folder(self, path: str) -> Path | None:
        """See `ImageFiles.folder`."""
        copy = Path(await asyncio.to_thread(tempfile.mkdtemp, dir=self.scratch))
        try:
            # With the dot, the engine follows a link to the folder, and names the folder "." in the archive.
            async with self.client.streams.open("GET", f"{self.container_path}/archive", {"path": f"{path}/."}) as body:
                await unpack(body, copy)
        except EngineError as error:
            if error.status != 404:
                raise
            return None
        return copy
