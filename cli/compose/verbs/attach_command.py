"""`kybern compose attach`: connects the terminal to the main process of a service's container."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator
from dataclasses import replace

from cli.compose.cluster.objects import ProjectClient
from cli.compose.ownership import Document
from cli.compose.verbs.attached import TERMINATED
from cli.compose.verbs.containers import Container, containers_in
from kybern.client import remote_command
from kybern.client.remote_command import Streams
from kybern.errors import UserError

DEFAULT_DETACH_KEYS = "ctrl-p,ctrl-q"
_CONTROL_KEYS = "@abcdefghijklmnopqrstuvwxyz[\\]^_"
# Seconds for a node to report the exit code after the streams have ended.
_REPORT_TIMEOUT = 30.0


class _DetachedError(Exception):
    """The user has typed the keys that leave the container running."""


def parse_keys(text: str) -> bytes:
    """Return the bytes that Docker's `--detach-keys` stands for. Pure.

    Raises:
        UserError: when a key has another form.
    """
    keys = bytearray()
    for word in text.split(","):
        if len(word) == 1 and word.isascii():
            keys += word.encode()
        elif len(letter := word.lower().removeprefix("ctrl-")) == 1 and letter in _CONTROL_KEYS:
            keys.append(_CONTROL_KEYS.index(letter))
        else:
            raise UserError(f"--detach-keys must be like {DEFAULT_DETACH_KEYS}, not {text!r}")
    return bytes(keys)


async def attach(client: ProjectClient, target: Container, streams: Streams, detach_keys: bytes) -> int:
    """Attach to a container's main process. Return its exit code, or 0 if the user detaches.

    Raises:
        UserError: when its node reports no exit code.
        StatusError: the API refuses, or cannot be reached.
    """
    if (typed := streams.stdin) is not None:
        streams = replace(streams, stdin=_endless(typed if streams.sizes is None else _until_keys(typed, detach_keys)))
    try:
        await remote_command.attach(client.api, client.namespace, target.name, target.service, streams)
    except _DetachedError:
        return 0

    def exit_codes(pod: Document | None) -> list[int]:
        same = [each for each in containers_in([pod] if pod else []) if each.service == target.service]
        if not same or same[0].created_at != target.created_at or same[0].state == "removing":
            return [TERMINATED]
        return [same[0].exit_code] if same[0].ends > target.ends else []

    if not (codes := await client.until(("Pod", target.name), exit_codes, _REPORT_TIMEOUT)):
        raise UserError(f"the connection to {target.service} has ended, but its container still runs")
    return codes[0]


async def _endless(typed: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
    """Yield the input, and never end. A runtime closes the output too when the input of an attached client ends."""
    async for chunk in typed:
        yield chunk
    await asyncio.Event().wait()


async def _until_keys(typed: AsyncIterable[bytes], keys: bytes) -> AsyncIterator[bytes]:
    """Yield the typed input, and raise _DetachedError when it contains the detach keys."""
    held = b""
    async for chunk in typed:
        data, found, _ = (held + chunk).partition(keys)
        # The end of a chunk may be the beginning of the keys, which the program must not get.
        length = 0 if found else max(n for n in range(len(keys)) if data.endswith(keys[:n]))
        data, held = data[: len(data) - length], data[len(data) - length :]
        if data:
            yield data
        if found:
            raise _DetachedError
