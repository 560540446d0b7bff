"""Post-processes responses: YAML on request, compression, and sending large bodies in pieces."""

from __future__ import annotations

import asyncio
import gzip
import zlib
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from functools import partial

import msgspec
from aiohttp import web
from typing_extensions import override

from kybern.api import work_budget
from kybern.formats import manifest_yaml, packing
from master.rest.http.deferred_response import write_in_slices
from master.rest.http.negotiation import wants_yaml

# As Kubernetes does: shorter answers are not worth the time.
_MIN_COMPRESSED_BYTES = 128 * 1024
# The `kybern` command is often far away, and a new connection carries little more than this in one round trip.
_MIN_COMPRESSED_FOR_COMMANDS = 8 * 1024
_GZIP_LEVEL = 1
# An answer of up to this many bytes is sent at once, and a longer one in pieces of the second size.
MAX_WHOLE_BYTES = 1 << 20
CHUNK_BYTES = 256 << 10
# Seconds within which a client must take one piece.
_WRITE_TIMEOUT = 60.0


async def finish(request: web.BaseRequest, response: web.StreamResponse) -> web.StreamResponse:
    """Encode a response as the client requested. Streamed responses are not touched."""
    if not isinstance(response, web.Response) or response.prepared or not isinstance(response.body, bytes):
        return response
    if response.content_type == "application/json" and wants_yaml(request.headers.get("Accept", "")):
        weight = work_budget.to_convert(len(response.body))
        response.body = await work_budget.run(partial(_as_yaml, response.body), weight)
        response.content_type = "application/yaml"
    if len(response.body) > MAX_WHOLE_BYTES and request.method != "HEAD":
        # The connection would keep a copy of the whole body until the client has read it.
        return Streamed(partial(_pieces_of, response.body), request, response.headers, response.status)
    is_command = _accepts(request.headers.get("Accept-Encoding", ""), packing.ENCODING)
    minimum = _MIN_COMPRESSED_FOR_COMMANDS if is_command else _MIN_COMPRESSED_BYTES
    if len(response.body) >= minimum and _may_compress(request, response):
        response.body = await asyncio.to_thread(gzip.compress, response.body, _GZIP_LEVEL)
        response.headers["Content-Encoding"] = "gzip"
        response.headers.add("Vary", "Accept-Encoding")
    return response


def _as_yaml(body: bytes) -> bytes:
    return manifest_yaml.dump([msgspec.json.decode(body)], sort_keys=True).encode()


async def _pieces_of(body: bytes) -> AsyncGenerator[bytes, None]:
    for start in range(0, len(body), CHUNK_BYTES):
        yield body[start : start + CHUNK_BYTES]


class Streamed(web.StreamResponse):
    """Writes its body when aiohttp finishes it, so a slow reader holds no seat of the request queues."""

    def __init__(
        self,
        pieces: Callable[[], AsyncGenerator[bytes, None]],
        request: web.BaseRequest,
        headers: Mapping[str, str],
        status: int = 200,
    ) -> None:
        super().__init__(status=status, headers=headers)
        self._unsent: Callable[[], AsyncGenerator[bytes, None]] | None = pieces
        self._client = request.transport
        self._gzip = _may_compress(request, self)
        if self._gzip:
            self.headers.extend({"Content-Encoding": "gzip", "Vary": "Accept-Encoding"})

    @override
    async def write_eof(self, data: bytes = b"") -> None:
        unsent, self._unsent = self._unsent, None
        if unsent is not None:
            compressor = zlib.compressobj(_GZIP_LEVEL, wbits=16 + zlib.MAX_WBITS) if self._gzip else None
            async with aclosing(unsent()) as pieces:
                async for piece in pieces:
                    await self._send(await asyncio.to_thread(compressor.compress, piece) if compressor else piece)
                    # Writing waits only for a slow client, and encrypting a piece takes about a millisecond.
                    await asyncio.sleep(0)
            data = compressor.flush() if compressor else b""
        await super().write_eof(data)

    async def _send(self, piece: bytes) -> None:
        try:
            async with asyncio.timeout(_WRITE_TIMEOUT):
                await write_in_slices(self, piece)
        except TimeoutError:
            if self._client is not None:
                self._client.abort()
            raise ConnectionResetError("the client does not read the response") from None


class Download(web.StreamResponse):
    """An answer of any length, which is packed if the client accepts that."""

    def __init__(self, request: web.BaseRequest) -> None:
        super().__init__(headers={"Content-Type": "application/octet-stream", "Vary": "Accept-Encoding"})
        self._packs = _accepts(request.headers.get("Accept-Encoding", ""), packing.ENCODING)
        if self._packs:
            self.headers["Content-Encoding"] = packing.ENCODING

    @override
    async def write(self, data: bytes | bytearray | memoryview) -> None:
        await super().write(await packing.blocks_of(memoryview(data)) if self._packs else data)


def _may_compress(request: web.BaseRequest, response: web.StreamResponse) -> bool:
    is_plain = request.method == "GET" and "Content-Encoding" not in response.headers
    return is_plain and _accepts(request.headers.get("Accept-Encoding", ""), "gzip")


def _accepts(header: str, encoding: str) -> bool:
    for clause in header.split(","):
        name, _, parameters = clause.partition(";")
        if name.strip().lower() == encoding:
            return parameters.replace(" ", "") not in ("q=0", "q=0.0", "q=0.00", "q=0.000")
    return False
