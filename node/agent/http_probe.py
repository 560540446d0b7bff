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
from typing import TypeAlias
from urllib.parse import SplitResult, quote, urljoin, urlsplit

# As much as a kubelet reads.
_HEAD_BYTES = 10 * 2**20
_BODY_BYTES = 10 * 1024
_REDIRECTS = 10
_PORTS = {"http": 80, "https": 443}
_MOVED = frozenset({301, 302, 303, 307, 308})

Headers: TypeAlias = Sequence[tuple[str, str]]


class HttpProblem(Exception):  # noqa: N818
    """There was no answer, or one that is not HTTP."""


@dataclass(frozen=True, slots=True)
class HttpAnswer:
    """A status, and where it leads to."""

    status: int
    location: str = ""
    body: str = ""


async def fetch(url: str, headers: Headers) -> HttpAnswer:
    """GET a page. Redirects are followed on the same host; one that leads elsewhere is itself the answer.

    Raises:
        HttpProblem: when there is no answer.
    """
    for _ in range(_REDIRECTS):
        answer = await _get(url, headers)
        if answer.status not in _MOVED or not answer.location:
            return answer
        target = urljoin(url, answer.location)
        if _split(target).hostname != _split(url).hostname:
            return answer
        if urlsplit(answer.location).netloc:
            # A Host of the probe's own is for the page that it names.
            headers = [(name, value) for name, value in headers if name.lower() != "host"]
        url = target
    raise HttpProblem(f"stopped after {_REDIRECTS} redirects")


def _split(url: str) -> SplitResult:
    try:
        parts = urlsplit(url)
        if parts.scheme in _PORTS and parts.hostname and (parts.port or 1) > 0:
            return parts
    except ValueError:
        pass
    raise HttpProblem(f"{url[:200]!r} is not an address that can be asked")


async def _get(url: str, headers: Headers) -> HttpAnswer:
    parts = _split(url)
    secure = _unverified() if parts.scheme == "https" else None
    try:
        reader, writer = await asyncio.open_connection(
            parts.hostname, parts.port or _PORTS[parts.scheme], ssl=secure, limit=_HEAD_BYTES
        )
        try:
            writer.write(_request(parts, headers))
            return await _read(reader)
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()
    except asyncio.LimitOverrunError as error:
        raise HttpProblem("the answer's head is longer than 10 MiB") from error
    except asyncio.IncompleteReadError as error:
        raise HttpProblem("EOF") from error
    except OSError as error:
        raise HttpProblem(error.strerror or str(error)) from error


def _request(parts: SplitResult, headers: Headers) -> bytes:
    given = {name.lower() for name, _ in headers}
    own = {"Host": parts.netloc.rpartition("@")[2], "User-Agent": "kube-probe/kybern", "Accept": "*/*"}
    fields = [(name, value) for name, value in own.items() if name.lower() not in given]
    fields += [(name, value) for name, value in headers if value or name.lower() not in ("user-agent", "accept")]
    for name, value in fields:
        if any(character in name + value for character in "\r\n\0"):
            raise HttpProblem(f"invalid header field value for {name!r}")
    target = quote((parts.path or "/") + (f"?{parts.query}" if parts.query else ""), safe=string.punctuation)
    lines = [f"GET {target} HTTP/1.1", *(f"{name}: {value}" for name, value in fields), "Connection: close", "", ""]
    return "\r\n".join(lines).encode()


async def _read(reader: asyncio.StreamReader) -> HttpAnswer:
    status, fields = await _head(reader)
    while 100 <= status < 200 and status != 101:
        status, fields = await _head(reader)
    if "chunked" in fields.get("transfer-encoding", "").lower():
        body = await _chunks(reader)
    elif status in (101, 204, 304):
        body = b""
    else:
        length = fields.get("content-length", "")
        body = await _up_to(reader, min(_BODY_BYTES, int(length)) if length.isdecimal() else _BODY_BYTES)
    return HttpAnswer(status, fields.get("location", ""), body.decode(errors="replace"))


async def _head(reader: asyncio.StreamReader) -> tuple[int, dict[str, str]]:
    first = (await reader.readuntil(b"\n")).decode("latin-1").strip()
    version, _, rest = first.partition(" ")
    code = rest.strip()[:3]
    if not version.startswith("HTTP/") or not code.isdecimal():
        raise HttpProblem(f'malformed HTTP response "{first[:100]}"')
    fields: dict[str, str] = {}
    read = len(first)
    while (line := (await reader.readuntil(b"\n")).strip(b"\r\n")) != b"":
        read += len(line)
        if read > _HEAD_BYTES:
            raise HttpProblem("the answer's head is longer than 10 MiB")
        name, _, value = line.decode("latin-1").partition(":")
        fields.setdefault(name.strip().lower(), value.strip())
    return int(code), fields


async def _chunks(reader: asyncio.StreamReader) -> bytes:
    body = b""
    while len(body) < _BODY_BYTES:
        size = (await reader.readuntil(b"\n")).partition(b";")[0].strip()
        try:
            length = int(size, 16)
        except ValueError:
            raise HttpProblem("malformed chunked encoding") from None
        if length == 0:
            break
        body += await _up_to(reader, min(length, _BODY_BYTES))
        if length <= _BODY_BYTES:
            await reader.readuntil(b"\n")
    return body[:_BODY_BYTES]


async def _up_to(reader: asyncio.StreamReader, most: int) -> bytes:
    data = b""
    while len(data) < most and (piece := await reader.read(most - len(data))):
        data += piece
    return data


@functools.cache
def _unverified() -> ssl.SSLContext:
    """Like the kubelet, probes do not verify certificates."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
