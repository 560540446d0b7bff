"""Answers as bytes: objects, lists, tables and Statuses, and the HTTP responses that carry them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from typing import Any

import msgspec
from aiohttp import web

from kybern.api.errors import StatusError, bad_request
from kybern.api.printers import Printer, printer_of
from kybern.api.printers.base import Column
from kybern.api.resources import Resource
from kybern.client.interface import revision_of
from master.interface import Listed
from master.rest.http.negotiation import Accepted, Form

JSON_HEADERS: Mapping[str, str] = {"Content-Type": "application/json", "Cache-Control": "no-cache, private"}

_INCLUDE = ("", "None", "Metadata", "Object")
_MAX_WARNINGS = 200
_MAX_WARNING_LENGTH = 4096
_encoder = msgspec.json.Encoder()


class _Parts(msgspec.Struct):
    metadata: msgspec.Raw = msgspec.Raw(b"{}")


_parts = msgspec.json.Decoder(_Parts)


@dataclass(frozen=True, slots=True)
class OutputFormat:
    """How the objects of one request are to be shown: the form, and for tables what each row carries along."""

    accepted: Accepted
    # `None`, `Metadata` (also when empty) or `Object`.
    include: str = ""
    pretty: bool = False


def output_format_of(accepted: Accepted, query: Mapping[str, str]) -> OutputFormat:
    """The shape that a request asks for.

    Raises:
        StatusError: 400 for an unknown `includeObject`.
    """
    include = query.get("includeObject", "")
    if include not in _INCLUDE:
        raise bad_request(
            f"invalid value {include[:200]!r} of the parameter includeObject: use None, Metadata or Object"
        )
    return OutputFormat(accepted, include, query.get("pretty", "") in ("1", "true"))


def encode_object(data: bytes, resource: Resource, subresource: str, shape: OutputFormat, now: datetime) -> bytes:
    """One object in the form that was asked for."""
    if shape.accepted.form is Form.WHOLE:
        return data
    if shape.accepted.form is Form.METADATA:
        return metadata_of(data, shape.accepted)
    metadata = {"resourceVersion": str(revision_of(data) or "")}
    return table([data], printer_of(resource, subresource), shape, now, metadata)


def encode_list(listed: Listed, resource: Resource, shape: OutputFormat, now: datetime) -> bytes:
    """A list in the form that was asked for."""
    head = list_envelope(listed, resource, shape).removesuffix(b"]}")
    return b"".join((head, items_encoder(resource, shape, now)(listed.items), b"]}\n"))


def list_envelope(listed: Listed, resource: Resource, shape: OutputFormat) -> bytes:
    """A list or a Table without its items or rows, which come last: it ends in `[]}`."""
    metadata: dict[str, Any] = {"resourceVersion": str(listed.revision)}
    if listed.continue_token:
        metadata["continue"] = listed.continue_token
    if listed.remaining:
        metadata["remainingItemCount"] = listed.remaining
    if shape.accepted.form is Form.TABLE:
        return _table([], printer_of(resource).columns, shape, metadata)
    kind, api_version = f"{resource.kind}List", resource.api_version
    if shape.accepted.form is Form.METADATA:
        kind, api_version = "PartialObjectMetadataList", shape.accepted.api_version
    return _encoder.encode({"kind": kind, "apiVersion": api_version, "metadata": metadata, "items": []})


def items_encoder(resource: Resource, shape: OutputFormat, now: datetime) -> Callable[[Sequence[bytes]], bytes]:
    """A function that gives the items or rows for objects, with commas between. Whole objects stay as they are."""
    if shape.accepted.form is Form.TABLE:
        printer = printer_of(resource)
        return lambda items: _encoder.encode([_row(item, printer, shape, now) for item in items])[1:-1]
    if shape.accepted.form is Form.METADATA:
        return lambda items: b",".join([metadata_of(item, shape.accepted) for item in items])
    return b",".join


def metadata_of(data: bytes, accepted: Accepted) -> bytes:
    """A PartialObjectMetadata, which holds only the metadata."""
    head = b'{"kind":"PartialObjectMetadata","apiVersion":"%b","metadata":' % accepted.api_version.encode()
    return head + bytes(_parts.decode(data).metadata) + b"}"


def table(
    items: Sequence[bytes],
    printer: Printer,
    shape: OutputFormat,
    now: datetime,
    metadata: Mapping[str, Any],
    *,
    heads: bool = True,
) -> bytes:
    """A Table with a row per object; `heads` is off after the first event of a watch."""
    rows = [_row(item, printer, shape, now) for item in items]
    return _table(rows, printer.columns if heads else (), shape, metadata)


def _table(
    rows: list[dict[str, Any]], columns: Iterable[Column], shape: OutputFormat, metadata: Mapping[str, Any]
) -> bytes:
    document = {
        "kind": "Table",
        "apiVersion": shape.accepted.api_version,
        "metadata": metadata,
        "columnDefinitions": [column.document() for column in columns],
        "rows": rows,
    }
    return _encoder.encode(document)


def _row(data: bytes, printer: Printer, shape: OutputFormat, now: datetime) -> dict[str, Any]:
    cells, conditions = printer.row(data, now)
    row: dict[str, Any] = {"cells": cells}
    if conditions:
        row["conditions"] = conditions
    if shape.include == "Object":
        row["object"] = msgspec.Raw(data)
    elif shape.include != "None":
        row["object"] = msgspec.Raw(metadata_of(data, shape.accepted))
    return row


def success(resource: Resource, name: str, document: bytes, code: int) -> bytes:
    """The Status that most deletions answer with; clients wait by its uid until the object is gone."""
    details: dict[str, str] = {}
    if name:
        details["name"] = name
    if resource.group:
        details["group"] = resource.group
    details["kind"] = resource.plural
    if document:
        details["uid"] = uid_of(document)
    status: dict[str, Any] = {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"}
    status["details"] = details
    if code != 200:
        status["code"] = code
    return _encoder.encode(status) + b"\n"


class _OnlyUid(msgspec.Struct):
    uid: str = ""


class _UidParts(msgspec.Struct):
    metadata: _OnlyUid = msgspec.field(default_factory=_OnlyUid)


_uids = msgspec.json.Decoder(_UidParts)


def uid_of(data: bytes) -> str:
    """The uid of a document."""
    return _uids.decode(data).metadata.uid


def failure(error: StatusError) -> bytes:
    """A failed request's Status: compact, with a newline, as clients expect it."""
    return _encoder.encode(error.document()) + b"\n"


def respond(body: bytes, *, code: int = 200, pretty: bool = False, warnings: Sequence[str] = ()) -> web.Response:
    """An answer in JSON."""
    if pretty:
        body = msgspec.json.format(body, indent=2) + b"\n"
    response = web.Response(body=body, status=code, headers=JSON_HEADERS)
    warn(response, warnings)
    return response


def warn(response: web.StreamResponse, warnings: Sequence[str]) -> web.StreamResponse:
    """The answer with each warning once: a write that starts over collects them again."""
    for text in islice(dict.fromkeys(warnings), _MAX_WARNINGS):
        response.headers.add("Warning", warning(text[:_MAX_WARNING_LENGTH]))
    return response


def respond_error(error: StatusError) -> web.Response:
    """A refusal or a failure, as a Status."""
    response = web.Response(body=failure(error), status=error.code, headers=JSON_HEADERS)
    if error.retry_after:
        response.headers["Retry-After"] = str(error.retry_after)
    if error.code == 401:
        response.headers["WWW-Authenticate"] = 'Bearer realm="kybern"'
    return response


def warning(text: str) -> str:
    """The value of a Warning header (RFC 7234): code, agent, quoted text of one line."""
    line = "".join(c if c.isprintable() else " " for c in text)
    quoted = line.replace("\\", "\\\\").replace('"', '\\"')
    return f'299 - "{quoted}"'
