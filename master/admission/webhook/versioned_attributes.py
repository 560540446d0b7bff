"""A write as one webhook or policy sees it, in the API version that its rules name, and the way back for changes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from kybern.api import errors
from kybern.api.codec import pruning
from kybern.api.kind import Resource
from kybern.api.metadata import copy_json
from kybern.api.schema import Schema, load, load_kind
from kybern.document import Document
from master.admission.attributes import AdmissionRequest

# Authorization, quotas and the store's key rest on these.
_FIXED = ("namespace", "uid", "creationTimestamp", "deletionTimestamp")


async def in_version(request: AdmissionRequest, resource: Resource) -> AdmissionRequest:
    """The write with its objects in another version of their kind.

    Raises:
        StatusError: 500 when a conversion webhook fails.
    """
    if resource is request.resource:
        return request
    document = request.document and await _converted(request, request.document, resource)
    old = request.old and await _converted(request, request.old, resource)
    requested = request.requested or request.resource
    return replace(request, resource=resource, requested=requested, document=document, old=old)


def schema_of(view: AdmissionRequest) -> Schema:
    """The schema of a write's document."""
    return load_kind(*view.kind(view.resource)) if view.has_own_kind else load(view.resource)


async def change(request: AdmissionRequest, view: AdmissionRequest, after: Any) -> bool:
    """Apply the mutated document of a view to its request; returns whether anything changed.

    Raises:
        StatusError: when it does not fit the schema, or is another object.
    """
    before = view.document
    if before is None or request.document is None:
        return False
    if not isinstance(after, dict):
        raise errors.bad_request("the result is not an object")
    # What is missing may still come from a later webhook or a default.
    for cause in pruning.check(schema_of(view), after):
        if cause.reason is not errors.CauseType.REQUIRED:
            raise errors.bad_request(f"{cause.field}: {cause.message}")
    if after.get("metadata") is None:
        raise errors.bad_request("metadata may not be removed")
    # Webhooks that decode into their own types drop fields without meaning to, so this is no error.
    _restore(after, before, ("apiVersion", "kind"))
    _restore(after["metadata"], before["metadata"], _FIXED)
    if after == before:
        return False
    if view is not request:
        after = await _converted(view, after, request.resource)
    request.document.clear()
    request.document.update(after)
    request.changed = True
    return True


def _restore(after: Document, before: Document, keys: tuple[str, ...]) -> None:
    for key in keys:
        if key in before:
            after[key] = before[key]
        else:
            after.pop(key, None)


async def _converted(source: AdmissionRequest, document: Document, target: Resource) -> Document:
    if source.has_own_kind:
        return document
    documents: list[Document] = [copy_json(document)]
    if source.resource.conversion is not None:
        documents = await source.resource.conversion.to_stored(documents)
    if target.conversion is not None:
        documents = await target.conversion.from_stored(documents)
    return documents[0]
