"""HTTP requests of probes and hooks: does it answer, and with which status?

Ordinary HTTP clients reject responses that kubelets accept as healthy, such as long headers or a Content-Length on a
chunked body. Only the status code matters here, so the rest is parsed leniently.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ssl
import string
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from kybern.tls_client import context_trusting
from node.serving.portforward import dial

# As much as a kubelet reads.
_MAX_HEADER_BYTES = 10 * 2**20
# Longer lines are cut as they come in, and more lines are refused, so that an answer costs little memory and time.
_MAX_LINE_BYTES = 64 * 1024
_MAX_LINES = 10_000
_FIELDS = ("transfer-encoding", "content-length", "location")
_MAX_BODY_BYTES = 10 * 1024
_MAX_REDIRECTS = 10
_CLOSE_TIMEOUT = 0.1
_PORTS = {"http": 80, "https": 443}
_REDIRECT_STATUSES = frozenset({301, 302, 303, 307, 308})

Headers: TypeAlias = Sequence[tuple[str, str]]


class HttpProbeError(Exception):
    """There was no answer, or one that is not HTTP."""


@dataclass(frozen=True, slots=True)
class HttpProbeResponse:
    """A status, and where it leads to."""

    status: int
    location: str = ""
    body: str = ""


async def connect(
    host: str, port: int, origin: Path | None, secure: ssl.SSLContext | None = None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """A connection from the network namespace `origin`; None is the node's. Raises OSError or ValueError."""
    if origin is None:
        return await asyncio.open_connection(host, port, ssl=secure, limit=_MAX_LINE_BYTES)
    sock, name = await dial(origin, host, port), host if secure else None
    return await asyncio.open_connection(sock=sock, ssl=secure, server_hostname=name, limit=_MAX_LINE_BYTES)


async def fetch(url: str, headers: Headers, origin: Path | None = None) -> HttpProbeResponse:
    """GET a page. Redirects are followed on the same host; one that leads elsewhere is itself the answer.

    Raises:
        HttpProbeError: when there is no answer.
    """
    for _ in range(_MAX_REDIRECTS):
        response = await _get(url, headers, origin)
        if response.status not in _REDIRECT_STATUSES or not response.location:
            return response
        try:
            target = urljoin(url, response.location)
        except ValueError as error:
            raise HttpProbeError(f"invalid redirect: {error}") from error
        if _split(target).hostname != _split(url).hostname:
            return response
        if urlsplit(response.location).netloc:
            # A Host of the probe's own is for the page that it names.
            headers = [(name, value) for name, value in headers if name.lower() != "host"]
        url = target
    raise HttpProbeError(f"stopped after {_MAX_REDIRECTS} redirects")


def _split(url: str) -> SplitResult:
    try:
        parts = urlsplit(url)
        if parts.scheme in _PORTS and parts.hostname and (parts.port or 1) > 0:
            return parts
    except ValueError:
        pass
    raise HttpProbeError(f"{url[:200]!r} is not an address that can be asked")


async def _get(url: str, headers: Headers, origin: Path | None) -> HttpProbeResponse:
    parts = _split(url)
    secure = _insecure_context() if parts.scheme == "https" else None
    try:
        reader, writer = await connect(parts.hostname or "", parts.port or _PORTS[parts.scheme], origin, secure)
        try:
            writer.write(_request(parts, headers))
            response = await _read(reader)
            writer.close()
            with contextlib.suppress(OSError):
                async with asyncio.timeout(_CLOSE_TIMEOUT):
                    await writer.wait_closed()
            return response
        finally:
            # A server that reads nothing, or never ends its TLS session, would keep the connection open.
            writer.transport.abort()
    except (ValueError, asyncio.LimitOverrunError) as error:
        raise HttpProbeError(str(error)[:200]) from error
    except asyncio.IncompleteReadError as error:
        raise HttpProbeError("EOF") from error
    except OSError as error:
        raise HttpProbeError(error.strerror or str(error)) from error


def _request(parts: SplitResult, headers: Headers) -> bytes:
    header_names = {name.lower() for name, _ in headers}
    own = {"Host": parts.netloc.rpartition("@")[2], "User-Agent": "kube-probe/kybern", "Accept": "*/*"}
    fields = [(name, value) for name, value in own.items() if name.lower() not in header_names]
    fields += [(name, value) for name, value in headers if value or name.lower() not in ("user-agent", "accept")]
    for name, value in fields:
        if any(character in name + value for character in "\r\n\0"):
            raise HttpProbeError(f"invalid header field value for {name!r}")
    target = quote((parts.path or "/") + (f"?{parts.query}" if parts.query else ""), safe=string.punctuation)
    lines = [f"GET {target} HTTP/1.1", *(f"{name}: {value}" for name, value in fields), "Connection: close", "", ""]
    return "\r\n".join(lines).encode()


async def _read(reader: asyncio.StreamReader) -> HttpProbeResponse:
    lines = _HeadLines(reader)
    status, fields = await _head(lines)
    while 100 <= status < 200 and status != 101:
        status, fields = await _head(lines)
    if "chunked" in fields.get("transfer-encoding", "").lower():
        body = await _chunks(reader)
    elif status in (101, 204, 304):
        body = b""
    else:
        length = fields.get("content-length", "")
        body = await _read_at_most(reader, min(_MAX_BODY_BYTES, int(length)) if length.isdecimal() else _MAX_BODY_BYTES)
    return HttpProbeResponse(status, fields.get("location", ""), body.decode(errors="replace"))


class _HeadLines:
    """Reads the lines of a response's head and of the interim responses before it, within the limits."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader
        self._bytes = 0
        self._lines = 0

    async def next(self) -> str:
        """The next line, cut to `_MAX_LINE_BYTES` and without its line break."""
        self._lines += 1
        if self._lines > _MAX_LINES:
            raise HttpProbeError(f"the answer's head has more than {_MAX_LINES} lines")
        line = chunk = b""
        while not chunk.endswith(b"\n"):
            try:
                chunk = await self._reader.readuntil(b"\n")
            except asyncio.LimitOverrunError as error:
                chunk = await self._reader.readexactly(error.consumed)
            line += chunk[: _MAX_LINE_BYTES - len(line)]
            self._bytes += len(chunk)
            if self._bytes > _MAX_HEADER_BYTES:
                raise HttpProbeError("the answer's head is longer than 10 MiB")
        return line.strip(b"\r\n").decode("latin-1")


async def _head(lines: _HeadLines) -> tuple[int, dict[str, str]]:
    first = (await lines.next()).strip()
    version, _, rest = first.partition(" ")
    code = rest.strip()[:3]
    if not version.startswith("HTTP/") or not code.isdecimal():
        raise HttpProbeError(f'malformed HTTP response "{first[:100]}"')
    fields: dict[str, str] = {}
    while line := await lines.next():
        name, _, value = line.partition(":")
        if (name := name.strip().lower()) in _FIELDS:
            fields.setdefault(name, value.strip())
    return int(code), fields


async def _chunks(reader: asyncio.StreamReader) -> bytes:
    body = b""
    while len(body) < _MAX_BODY_BYTES:
        size = (await reader.readuntil(b"\n")).partition(b";")[0].strip()
        try:
            length = int(size, 16)
        except ValueError:
            raise HttpProbeError("malformed chunked encoding") from None
        if length <= 0:
            break
        body += await _read_at_most(reader, min(length, _MAX_BODY_BYTES))
        if length <= _MAX_BODY_BYTES:
            await reader.readuntil(b"\n")
    return body[:_MAX_BODY_BYTES]


async def _read_at_most(reader: asyncio.StreamReader, limit: int) -> bytes:
    data = b""
    while len(data) < limit and (chunk := await reader.read(limit - len(data))):
        data += chunk
    return data


@functools.cache
def _insecure_context() -> ssl.SSLContext:
    """Like the kubelet, probes do not verify certificates."""
    return context_trusting("", insecure_skip_verify=True)
