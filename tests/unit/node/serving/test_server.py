"""The server of the agent's pages, which is loaded for its first connection."""

import asyncio
import secrets
import socket
import sys
from unittest.mock import Mock

import pytest
import uvloop

from node.serving.server import _Pages


def test_the_pages_are_served_after_their_code_could_not_be_loaded_once(monkeypatch: pytest.MonkeyPatch) -> None:
    path = f"\0kybern-test-{secrets.token_hex(8)}"

    async def answer() -> bytes:
        client = socket.socket(socket.AF_UNIX)
        client.connect(path)
        reader, writer = await asyncio.open_unix_connection(sock=client)
        try:
            writer.write(b"no request\r\n\r\n")
            return await asyncio.wait_for(reader.read(4), 10)
        except ConnectionError:
            return b""
        finally:
            writer.close()

    async def run() -> None:
        pages = _Pages(Mock(), Mock(), Mock())
        async with await asyncio.get_running_loop().create_unix_server(pages, path):
            with monkeypatch.context() as patched:
                patched.setitem(sys.modules, "node.serving.https", None)
                assert await answer() == b""
            assert await answer() == b"HTTP"
            await pages.aclose()

    uvloop.run(run())
