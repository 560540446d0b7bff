"""Kinds in versions other than the one that is stored.

A built-in kind has one set of rules, so a write converts its document first. Each version of a custom kind has its own
schema, so such a write stays in the client's version until it is committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import msgspec

from kybern.api.kinds.kind import Resource
from kybern.api.metadata import encode, set_type, splice_resource_version
from kybern.client.interface import EventType, WatchEvent
from master.interface import Target

Document = dict[str, Any]


def stored(target: Target) -> Target:
    """The same object in the version in which it is stored."""
    conversion = target.resource.conversion
    return target if conversion is None else replace(target, resource=conversion.stored, requested=target.resource)


def working(target: Target) -> Target:
    """The same object in the version in which a write is defaulted, admitted and validated."""
    return target if target.resource.defined_by else stored(target)


async def to_working(resource: Resource, document: Document) -> Document:
    """Convert a client's document to the working version; it may be changed in place."""
    return document if resource.defined_by else await incoming(resource, document)


async def incoming(resource: Resource, document: Document) -> Document:
    """A client's document of `resource` in the version that is stored; it may be changed in place.

    Raises:
        StatusError: 400 when the document names another kind.
    """
    if resource.conversion is None:
        return document
    set_type(document, resource)
    return (await resource.conversion.to_stored([document]))[0]


async def outgoing(resource: Resource, document: Document) -> Document:
    """A stored document as `resource` shows it."""
    if resource.conversion is None:
        return document
    return (await resource.conversion.from_stored([document]))[0]


async def shown(resource: Resource, documents: Sequence[bytes]) -> Sequence[bytes]:
    """Stored documents, resourceVersion included, as `resource` shows them."""
    if resource.conversion is None or not documents:
        return documents
    decoded = [msgspec.json.decode(d) for d in documents]
    revisions = [int(d["metadata"].get("resourceVersion") or 0) for d in decoded]
    converted = await resource.conversion.from_stored(decoded)
    return [splice_resource_version(encode(d), r) for d, r in zip(converted, revisions, strict=True)]


async def shown_one(resource: Resource, document: bytes) -> bytes:
    """Convert one stored document to the version of `resource`."""
    return (await shown(resource, [document]))[0]


async def shown_events(resource: Resource, events: Sequence[WatchEvent]) -> Sequence[WatchEvent]:
    """Changes of stored documents as `resource` shows them."""
    if resource.conversion is None or not events:
        return events
    # A bookmark is not a real object: conversion webhooks reject it, and it needs no defaults.
    documents = iter(await shown(resource, [e.object for e in events if e.type is not EventType.BOOKMARK]))
    return [
        WatchEvent(e.type, _bookmark(resource, e) if e.type is EventType.BOOKMARK else next(documents), e.revision)
        for e in events
    ]


def _bookmark(resource: Resource, event: WatchEvent) -> bytes:
    return msgspec.json.encode({**msgspec.json.decode(event.object), "apiVersion": resource.api_version})
