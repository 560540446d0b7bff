"""Pulls an image through a Docker engine. A pull succeeds only if the registry accepts the credentials."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Mapping

from docker.auth import encode_header

from node.runtime.docker import calls
from node.runtime.docker.client import EngineClient
from node.runtime.docker.errors import EngineError
from node.runtime.docker.streams import json_lines
from node.runtime.interface import ContainerRuntimeError
from node.runtime.references import parse

# A pull says something all the time while it makes progress.
_PROGRESS_TIMEOUT = 120.0
# The engine passes some of a registry's refusals on as its own internal errors.
_DENIED = re.compile(r"no basic auth|unauthorized|authentication required|denied|forbidden", re.IGNORECASE)


async def pull(client: EngineClient, reference: str, auth: Mapping[str, str] | None, *, present: bool) -> str:
    """Returns the digest that the registry has given, if the engine tells it.

    `present` says whether the engine has the image of a digest already.

    Raises:
        ContainerRuntimeError: when the registry or the engine refuses, or the engine does not answer.
    """
    parsed = parse(reference)
    credentials = {"serveraddress": parsed.domain, **auth} if auth else {}
    if parsed.digest:
        # The engine pulls a digest that it knows from its own cache, whatever the credentials. This asks the registry.
        name = f"{parsed.repository}@{parsed.digest}"
        try:
            await client.call(calls.ask_registry, name, credentials, seconds=_PROGRESS_TIMEOUT)
        except EngineError as error:
            # Without the image the pull has to ask too, and it tries more ways, such as each mirror.
            if present or error.status in (401, 403) or _DENIED.search(str(error)):
                raise
    query = {"fromImage": parsed.repository, "tag": parsed.digest or parsed.tag}
    headers = {"X-Registry-Auth": encode_header(credentials).decode()} if auth else {}
    path = await client.versioned("/images/create")
    async with client.streams.open("POST", path, query, headers=headers, answer_seconds=_PROGRESS_TIMEOUT) as body:
        return await _watch_pull(body, reference)


async def _watch_pull(body: AsyncIterator[bytes], reference: str) -> str:
    lines, digest = json_lines(body), ""
    while True:
        try:
            async with asyncio.timeout(_PROGRESS_TIMEOUT):
                line = await anext(lines, None)
        except TimeoutError as error:
            text = f"pulling {reference}: no progress for {_PROGRESS_TIMEOUT:g} s"
            raise ContainerRuntimeError(text, reason="ErrImagePull") from error
        if line is None:
            return digest
        if (status := str(line.get("status"))).startswith("Digest: "):
            digest = status.removeprefix("Digest: ")
        if problem := (line.get("errorDetail") or {}).get("message") or line.get("error"):
            raise ContainerRuntimeError(f"pulling {reference}: {problem}", reason="ErrImagePull")
