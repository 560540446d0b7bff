"""Responses to lists. Large ones are encoded and sent piece by piece, as fast as the client reads them."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from datetime import datetime
from functools import partial

import msgspec
from aiohttp import web

from kybern.api import offload, work_budget
from kybern.api.resources import Resource
from kybern.formats import manifest_yaml
from master.interface import Listed
from master.rest.http.negotiation import Form, wants_yaml
from master.rest.http.response_encoding import CHUNK_BYTES, MAX_WHOLE_BYTES, Streamed
from master.rest.http.responses import JSON_HEADERS, OutputFormat, encode_list, items_encoder, list_envelope, respond

# The bytes and the number of objects whose rows are light enough for the loop. In a worker thread they would take
# twice as long, and several times while it competes with a busy loop for the GIL.
_SLICE = 96 << 10, 40


async def respond_list(
    request: web.BaseRequest, listed: Listed, resource: Resource, shape: OutputFormat, now: datetime
) -> web.StreamResponse:
    """The response with a list, in the form that was asked for."""
    size = sum(map(len, listed.items))
    if size <= MAX_WHOLE_BYTES or request.method == "HEAD":
        body = await _run(partial(encode_list, listed, resource, shape, now), size, shape, len(listed.items))
        return respond(body, pretty=shape.pretty)
    envelope = list_envelope(listed, resource, shape)
    encode = items_encoder(resource, shape, now)
    as_yaml = wants_yaml(request.headers.get("Accept", ""))

    async def pieces() -> AsyncGenerator[bytes, None]:
        yield _yaml_head(envelope) if as_yaml else envelope.removesuffix(b"]}")
        for number, batch in enumerate(offload.batches(listed.items, len, CHUNK_BYTES)):
            if number and not as_yaml:
                yield b","
            slices = [batch] if shape.accepted.form is Form.WHOLE else offload.batches(batch, len, *_SLICE)
            data = b",".join([await _run(partial(encode, s), sum(map(len, s)), shape, len(s)) for s in slices])
            if as_yaml:
                yield await work_budget.run(partial(_yaml_items, data), work_budget.to_convert(len(data)))
            elif shape.pretty:
                yield msgspec.json.format(b"[%b]" % data, indent=2)[1:-2]
            else:
                yield data
        if not as_yaml:
            yield b"]}\n"

    return Streamed(pieces, request, {**JSON_HEADERS, "Content-Type": "application/yaml"} if as_yaml else JSON_HEADERS)


async def _run(encode: Callable[[], bytes], size: int, shape: OutputFormat, count: int) -> bytes:
    if shape.accepted.form is Form.WHOLE:
        await work_budget.pace(work_budget.to_copy(size))
        return encode()
    return await work_budget.run(encode, work_budget.to_decode(size) + work_budget.OBJECT_WEIGHT * count)


def _yaml_head(envelope: bytes) -> bytes:
    """The envelope with its list, the last key, left open."""
    document = msgspec.json.decode(envelope)
    key, _ = document.popitem()
    return f"{manifest_yaml.dump([document], sort_keys=True)}{key}:\n".encode()


def _yaml_items(items: bytes) -> bytes:
    text = manifest_yaml.dump([msgspec.json.decode(b"[%b]" % items)], sort_keys=True)
    # After a block scalar that keeps its trailing newlines, libyaml ends the document.
    return text.removesuffix("...\n" if text.endswith("\n...\n") else "").encode()
