"""Frames, JSON lines and HTTP answers, however their bytes are cut."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator

import pytest
import uvloop
from hypothesis import given
from hypothesis import strategies as st

from node.runtime.docker.endpoint import Endpoint
from node.runtime.docker.errors import EngineError
from node.runtime.docker.stream_client import StreamClient
from node.runtime.docker.streams import FrameDecoder, json_lines, outputs, read_up_to
from node.runtime.interface import ContainerRuntimeError, Output

OUTPUTS = st.lists(st.tuples(st.booleans(), st.binary(min_size=1, max_size=50)), max_size=10)


def frame(stderr: bool, data: bytes) -> bytes:
    return bytes([2 if stderr else 1, 0, 0, 0]) + len(data).to_bytes(4, "big") + data


def cut(data: bytes, sizes: list[int]) -> list[bytes]:
    pieces = []
    for size in sizes:
        pieces.append(data[:size])
        data = data[size:]
    return [*pieces, data]


@given(outputs=OUTPUTS, sizes=st.lists(st.integers(min_value=1, max_value=20), max_size=30))
def test_stream_frames_survive_any_fragmentation(outputs: list[tuple[bool, bytes]], sizes: list[int]) -> None:
    frames = FrameDecoder()
    received: list[Output] = []
    for piece in cut(b"".join(frame(*output) for output in outputs), sizes):
        received += frames.feed(piece)
    for stderr in (False, True):
        expected = b"".join(data for kind, data in outputs if kind is stderr)
        assert b"".join(output.data for output in received if output.stderr is stderr) == expected


def test_part_of_a_frame_is_not_held_back() -> None:
    assert FrameDecoder().feed(frame(False, b"prompt$ ")[:-2]) == [Output(b"prompt")]


def test_unframed_stream_is_rejected() -> None:
    with pytest.raises(ContainerRuntimeError):
        FrameDecoder().feed(b"plain text")


@contextlib.asynccontextmanager
async def answering(answer: bytes, *, echo: bool = False) -> AsyncIterator[StreamClient]:
    """An engine that sends these bytes at once. With `echo` it then returns all input, once that has ended."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(answer)
            if echo:
                writer.write(await reader.read())

    # Not tmp_path, which is too long for a socket.
    with tempfile.TemporaryDirectory() as folder:
        async with await asyncio.start_unix_server(serve, f"{folder}/sock"):
            yield StreamClient(Endpoint(path=f"{folder}/sock"))


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"SSH-2.0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhel",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhel",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
    ],
)
async def test_a_truncated_answer_is_a_lost_engine_connection(answer: bytes) -> None:
    async with answering(answer) as streams:
        with pytest.raises(ContainerRuntimeError) as lost:
            async with streams.open("GET", "/events") as body:
                await read_up_to(body, 100)
    assert lost.value.unavailable


@pytest.mark.parametrize(("body", "text"), [(b'{"message": "gone"}', "gone"), (b"gone\n", "gone"), (b"", "HTTP 404")])
async def test_a_refusal_has_the_engines_text(body: bytes, text: str) -> None:
    async with answering(b"HTTP/1.1 404 Not Found\r\n\r\n" + body) as streams:
        with pytest.raises(EngineError, match=f"^{text}$") as refusal:
            await streams.upgrade("/attach")
    assert refusal.value.gone


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("size", [0, 5, 2 << 20])
@pytest.mark.parametrize("echo", [False, True], ids=["ended", "running"])
def test_an_upgraded_connection_keeps_what_came_with_the_head(run, size: int, echo: bool) -> None:
    async def main() -> bytes:
        head = b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
        async with asyncio.timeout(30), answering(head + bytes(size), echo=echo) as streams:
            with contextlib.closing(await streams.upgrade("/attach")) as connection:
                if echo:
                    await connection.write(b"input")
                    connection.write_eof()
                return b"".join([output.data async for output in outputs(connection, tty=True)])

    assert run(main()) == bytes(size) + b"input" * echo


@given(sizes=st.lists(st.integers(min_value=1, max_value=8), max_size=20))
def test_json_stream_survives_any_fragmentation(sizes: list[int]) -> None:
    async def body() -> AsyncIterator[bytes]:
        for piece in cut(b'{"a": 1}\r\n\n{"b": "\\n"}\n{"c": 3}', sizes):
            yield piece

    async def main() -> None:
        assert [each async for each in json_lines(body())] == [{"a": 1}, {"b": "\n"}, {"c": 3}]

    asyncio.run(main())


@pytest.mark.parametrize(
    "endpoint", ["", "/var/run/docker.sock", "ssh://host", "unix://", "tcp://host", "tcp://host:x"]
)
def test_invalid_docker_endpoints(endpoint: str) -> None:
    with pytest.raises(ContainerRuntimeError, match="endpoint"):
        Endpoint.parse(endpoint)
