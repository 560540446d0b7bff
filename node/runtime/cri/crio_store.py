"""`kybern.host.crio` for the agent: off the event loop, and with a runtime's errors."""

from __future__ import annotations

import asyncio
import errno
import logging
from pathlib import Path

from kybern.command import CommandError
from kybern.host import crio
from kybern.host.crio import CrioConfig
from node.runtime.cri.setup import pause_archive
from node.runtime.interface import ContainerRuntimeError
from node.runtime.pause import PAUSE_COMMAND

log = logging.getLogger(__name__)


async def read_config(socket: Path) -> CrioConfig:
    """The configuration in force. Raises ContainerRuntimeError."""
    try:
        return await asyncio.to_thread(crio.read_config, socket)
    except OSError as error:
        raise ContainerRuntimeError(str(error), reason="RuntimeUnavailable", unavailable=True) from error


async def pull_image(config: CrioConfig, source: str, name: str) -> None:
    """Store an image of the agent's relay as `name`. Raises ContainerRuntimeError."""
    try:
        await crio.pull_image(config, source, name)
    except CommandError as error:
        text = "CRI-O needs skopeo for this image" if error.errno == errno.ENOENT else str(error)
        raise ContainerRuntimeError(text, reason="ErrImagePull") from error


async def import_pause(config: CrioConfig) -> None:
    """Store our pause image under the name that CRI-O asks for. Where it cannot stand in, CRI-O pulls its own."""
    name = config.image.pause_image
    if "@" in name or config.image.pause_command not in ("", PAUSE_COMMAND):
        return
    try:
        await asyncio.to_thread(crio.import_image, config, pause_archive(name), name)
    except OSError as error:
        log.warning("CRI-O has to pull the sandboxes' image %s, which cannot be made here: %s", name, error)
    else:
        log.info("made the sandboxes' image %s", name)
