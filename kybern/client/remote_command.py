"""The client's side of `pods/NAME/exec` and `pods/NAME/attach`, on a WebSocket."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterable, Callable, Sequence
from dataclasses import dataclass

import aiohttp

from kybern.api import errors
from kybern.client.rest import Api
from kybern.formats import packing

# The first version in which a client can end standard input.
_PROTOCOL = "v5.channel.k8s.io"
_STDIN = 0
_STDOUT = 1
_STDERR = 2
_OUTCOME = 3
_RESIZE = 4
_CLOSE = 255


@dataclass(frozen=True)
class Streams:
    """The streams of a process. It has a terminal if there are `sizes`, which yields columns and rows."""

    stdout: Callable[[bytes], object]
    stderr: Callable[[bytes], object]
    stdin: AsyncIterable[bytes] | None = None
    sizes: AsyncIterable[tuple[int, int]] | None = None


async def execute(api: Api, namespace: str, pod: str, container: str, command: Sequence[str], streams: Streams) -> int:
    """Run a command in a container, and return its exit code. Raises StatusError."""
    query = [("container", container), *(("command", word) for word in command)]
    return await _relay(api, f"/api/v1/namespaces/{namespace}/pods/{pod}/exec", query, streams)


async def attach(api: Api, namespace: str, pod: str, container: str, streams: Streams) -> None:
    """Join a container's main process until it ends. Raises StatusError."""
    await _relay(api, f"/api/v1/namespaces/{namespace}/pods/{pod}/attach", [("container", container)], streams)


async def _relay(api: Api, path: str, query: list[tuple[str, str]], streams: Streams) -> int:
    wanted = {"stdin": streams.stdin is not None, "stdout": True, "stderr": True, "tty": streams.sizes is not None}
    # The lengths of packed messages would tell an observer something about what is typed and shown.
    protocols = [_PROTOCOL] if wanted["tty"] else [packing.PROTOCOL, _PROTOCOL]
    async with api.socket(path, [*query, *((key, "true") for key, on in wanted.items() if on)], *protocols) as socket:
        receiving = asyncio.create_task(_receive(socket, streams))
        sending = asyncio.create_task(_send_input(socket, streams))
        tasks = [receiving, sending, asyncio.create_task(_send_sizes(socket, streams))]
        try:
            await asyncio.wait((receiving, sending), return_when=asyncio.FIRST_COMPLETED)
            if sending.done():
                # If the input cannot be read, the process must not succeed with a part of it, or wait for the rest.
                sending.result()
            return await receiving
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def _receive(socket: aiohttp.ClientWebSocketResponse, streams: Streams) -> int:
    try:
        async for message in socket:
            if message.type is not aiohttp.WSMsgType.BINARY or len(message.data) < 2:
                continue
            plain = packing.unpack_message(message.data)
            channel, data = plain[0], plain[1:]
            if channel == _OUTCOME:
                return exit_code(data)
            if channel in (_STDOUT, _STDERR):
                (streams.stdout if channel == _STDOUT else streams.stderr)(data)
    except packing.PackingError as error:
        raise errors.unavailable(f"the container's output cannot be read: {error}") from error
    raise errors.unavailable("the connection to the container broke off, so the command's outcome is unknown")


async def _send_input(socket: aiohttp.ClientWebSocketResponse, streams: Streams) -> None:
    """Raises only what the input raises. If the connection ends, the other direction tells why."""
    if streams.stdin is None:
        return

    async def send(message: bytes) -> bool:
        try:
            await socket.send_bytes(message)
        except (OSError, aiohttp.ClientError):
            return False
        return True

    async for data in streams.stdin:
        message = bytes([_STDIN]) + data
        if not await send(packing.pack_message(message) if socket.protocol == packing.PROTOCOL else message):
            return
    await send(bytes([_CLOSE, _STDIN]))


async def _send_sizes(socket: aiohttp.ClientWebSocketResponse, streams: Streams) -> None:
    if streams.sizes is None:
        return
    async for width, height in streams.sizes:
        await socket.send_bytes(bytes([_RESIZE]) + json.dumps({"Width": width, "Height": height}).encode())


def exit_code(outcome: bytes) -> int:
    """The exit code in the Status that ends a stream. Pure.

    Raises:
        StatusError: when the process could not be started or reached.
    """
    status = json.loads(outcome)
    if status.get("status") == "Success":
        return 0
    for cause in status.get("details", {}).get("causes", ()):
        if cause.get("reason") == "ExitCode":
            return int(cause["message"])
    raise errors.from_document(status, status.get("code") or 500)
