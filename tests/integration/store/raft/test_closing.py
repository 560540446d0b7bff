"""A peer may connect at the very moment when a member stops."""

import asyncio
import gc
import socket

import pytest

from store.raft.transport.tls import close_server


class HangUp(asyncio.Protocol):
    def connection_made(self, transport):
        transport.close()


@pytest.mark.parametrize("iterations", range(4))
async def test_no_accepted_socket_is_left_open(iterations, recwarn):
    server = await asyncio.get_running_loop().create_server(HangUp, "127.0.0.1", 0)
    with socket.create_connection(server.sockets[0].getsockname()):
        for _ in range(iterations):
            await asyncio.sleep(0)
        await close_server(server)
        for _ in range(10):
            await asyncio.sleep(0)
    gc.collect()
    assert [str(warning.message) for warning in recwarn] == []
