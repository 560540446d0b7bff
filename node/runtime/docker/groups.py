"""The groups that an image gives its user. The engine leaves them out when it is told the primary group."""

from __future__ import annotations

import asyncio
import io
import tarfile

from node.runtime.docker.client import EngineClient
from node.runtime.docker.errors import EngineError
from node.runtime.docker.streams import read_up_to
from node.runtime.interface import MAX_IMAGE_FILE_BYTES, ContainerRuntimeError

_READ_TIMEOUT = 30.0
_TAR_OVERHEAD = 16 * 1024
_MAX_ID = 2**31 - 1
# Far more than images have, and far fewer than the kernel refuses.
_MAX_GROUPS = 1024


def memberships(user: str, passwd: str, group: str) -> tuple[int, ...]:
    """The ids of the groups that list a user, given by name or id. Pure."""
    accounts = (line.split(":") for line in passwd.splitlines())
    name = next((a[0] for a in accounts if a[2:3] == [user]), "") if user.isdecimal() else user
    entries = (line.strip().split(":") for line in group.splitlines())
    ids = (e[2] for e in entries if name and len(e) == 4 and name in e[3].split(","))
    return tuple(int(text) for text in ids if text.isdecimal() and len(text) <= 10 and int(text) <= _MAX_ID)[
        :_MAX_GROUPS
    ]


async def read_file(client: EngineClient, container_path: str, path: str) -> str:
    """A file of a container that has not run; empty when it has none. `container_path` is its path in the API.

    Raises:
        ContainerRuntimeError: when the engine fails.
    """
    try:
        async with (
            client.streams.open("GET", f"{container_path}/archive", {"path": path}) as body,
            asyncio.timeout(_READ_TIMEOUT),
        ):
            return first_file(await read_up_to(body, MAX_IMAGE_FILE_BYTES + _TAR_OVERHEAD))
    except EngineError as error:
        if error.status != 404:
            raise
        return ""
    except TimeoutError as error:
        raise ContainerRuntimeError(f"the image's {path} cannot be read", reason="CreateContainerError") from error


def first_file(archive: bytes) -> str:
    """The text that a tar begins with, which may be cut short; empty for a link, a folder or a device. Pure."""
    try:
        with tarfile.open(fileobj=io.BytesIO(archive), mode="r:") as tar:
            entry = tar.next()
    except tarfile.TarError:
        return ""
    if entry is None or not entry.isreg():
        return ""
    data = archive[entry.offset_data :][: min(entry.size, MAX_IMAGE_FILE_BYTES)]
    return (data if len(data) == entry.size else data.rpartition(b"\n")[0]).decode(errors="replace")
