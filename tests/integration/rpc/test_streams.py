"""A client that is still writing when the server ends the stream gets every response and the server's own status."""

import asyncio
from typing import Any

import grpc
import grpc.aio
import pytest

from kybern.rpc.streams import send

# The write and the end of the stream race; a plain `write` loses the status in many of these rounds.
ROUNDS = 100


async def refuse(_requests, context):
    await context.abort(grpc.StatusCode.PERMISSION_DENIED, "not for you")


async def finish(_requests, context):
    await context.write(b"output")
    await context.write(b"exit")


@pytest.fixture
async def channel():
    server = grpc.aio.server()
    methods: Any = {method.__name__: grpc.stream_stream_rpc_method_handler(method) for method in (refuse, finish)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Early", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        yield channel
    await server.stop(None)


async def keep_writing(call):
    while await send(call, b"input"):
        pass


async def outcome(call):
    try:
        return [response async for response in call]
    except grpc.aio.AioRpcError as error:
        return error.code()


@pytest.mark.parametrize(
    ("method", "expected"),
    [
        ("refuse", grpc.StatusCode.PERMISSION_DENIED),
        ("missing", grpc.StatusCode.UNIMPLEMENTED),
        ("finish", [b"output", b"exit"]),
    ],
)
async def test_writing_does_not_hide_how_the_server_ended_the_stream(channel, method, expected):
    for _ in range(ROUNDS):
        call = channel.stream_stream(f"/test.Early/{method}")()
        async with asyncio.timeout(30):
            _, result = await asyncio.gather(keep_writing(call), outcome(call))
        assert result == expected


async def test_a_stream_that_ended_before_the_first_write_keeps_its_status(channel):
    call = channel.stream_stream("/test.Early/refuse")()
    await call.code()
    assert not await send(call, b"start")
    assert await outcome(call) == grpc.StatusCode.PERMISSION_DENIED
