"""The relay behind the agent's port, with a server that takes plain bytes."""

from __future__ import annotations

import asyncio
import contextlib
import random
import secrets
from collections.abc import AsyncIterator

import pytest

from node.serving.multiplexer import Multiplexer
from tests.ports import free_port

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]
# A handshake record that offers no protocol.
HELLO = b"\x16\x03\x01\x00\x04\x01\x00\x00\x00"


@contextlib.asynccontextmanager
async def relayed(*first: bytes) -> AsyncIterator[tuple[Stream, Stream]]:
    """A client that has sent these parts, and the server's end of its connection."""
    path, port, accepted = f"\0relay-{secrets.token_hex(8)}", free_port(), asyncio.Queue[Stream]()
    multiplexer = Multiplexer(f"127.0.0.1:{port}", "\0nobody", path)
    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(60):
        stack.callback((await asyncio.start_unix_server(lambda *s: accepted.put_nowait(s), path)).close)
        await multiplexer.start()
        stack.push_async_callback(asyncio.sleep, 0.01)
        stack.push_async_callback(multiplexer.stop)
        client = await asyncio.open_connection("127.0.0.1", port)
        stack.callback(client[1].close)
        for part in first:
            client[1].write(part)
            await asyncio.sleep(0.01)
        server = await accepted.get()
        stack.callback(server[1].close)
        yield client, server


@pytest.mark.parametrize("parts", [(HELLO[:2], HELLO[2:7], HELLO[7:]), (HELLO + b"early", b"later")])
async def test_the_server_gets_every_byte_and_the_end(parts: tuple[bytes, ...]) -> None:
    async with relayed(*parts) as ((_, writer), (reader, _)):
        writer.close()
        assert await reader.read() == b"".join(parts)


@pytest.mark.parametrize("sender", ["client", "server"])
async def test_a_side_that_does_not_read_holds_the_other_back_and_loses_nothing(sender: str) -> None:
    async with relayed(HELLO) as (client, server):
        await server[0].readexactly(len(HELLO))
        (_, writer), (reader, _) = (client, server) if sender == "client" else (server, client)
        block, sent = random.randbytes(1 << 20), 0
        with contextlib.suppress(TimeoutError):
            while sent < 100:
                writer.write(block)
                sent += 1
                await asyncio.wait_for(writer.drain(), 0.3)
        assert sent < 100
        writer.close()
        assert await reader.read() == block * sent
