"""Request bodies: decoded, pruned, and strict when the client asked for that."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any

import msgspec

from kybern.api import decoding, errors, offload, work_budget
from kybern.api.codec import pruning
from kybern.api.protobuf import MEDIA_TYPE, decode_protobuf
from kybern.api.resources import Resource
from kybern.api.schema import Schema, load
from kybern.client.interface import PatchType
from kybern.document import Document
from master.interface import Body, Target, User, WriteOptions

_JSON = ("", "application/json")
_YAML = ("application/yaml", "application/x-yaml", "text/yaml")
_STRICT = "Strict"
_IGNORE = "Ignore"
# The store takes transactions of 1.5 MiB.
_MAX_OBJECT_BYTES = 1_400_000
# What a document may still lose before it is stored: its resourceVersion, or fields that a webhook removes.
_SLACK_BYTES = 100_000
# The values of a body that is no object to be stored: a review, a Scale, an Eviction.
MAX_SMALL_VALUES = 10_000
# Validating these compiles CEL, at milliseconds for a few bytes.
_WITH_EXPRESSIONS = frozenset({"resource.k8s.io", "admissionregistration.k8s.io", "apiextensions.k8s.io"})


def _weight_of(data: bytes) -> int:
    """The weight of a request's body (see `kybern.api.work_budget`), in whichever format."""
    # Aliases and the operation `copy` make large documents from short texts. `\u00` may spell it.
    if data.lstrip().startswith(b"[") and (b"copy" in data or b"\\u00" in data):
        return max(work_budget.of_json(data), work_budget.HEAVY_WEIGHT)
    if decoding.is_json(data):
        return work_budget.of_json(data)
    # In Protobuf these are ordinary bytes: `&` is the length of a precondition with a uid. YAML has no NUL.
    aliases = b"&" in data and b"*" in data and not data.startswith(b"k8s\0")
    return max(work_budget.to_convert(len(data)), work_budget.HEAVY_WEIGHT if aliases else 0)


def handling(user: User, target: Target, data: bytes) -> AbstractAsyncContextManager[None]:
    """The block in which a request's body is processed."""
    floor = work_budget.HEAVY_WEIGHT if target.resource.group in _WITH_EXPRESSIONS else 0
    return work_budget.request(target.namespace or user.name, max(floor, _weight_of(data)))


def including(data: bytes) -> AbstractContextManager[None]:
    """A block whose steps also work on this body, which has been admitted already."""
    return work_budget.weighing(_weight_of(data))


def is_heavy(data: bytes) -> bool:
    """Whether a body is too much to read on the event loop."""
    return _weight_of(data) > work_budget.MAX_INLINE_WEIGHT


async def small(user: User, target: Target, body: Body) -> Body:
    """A body that is cheap to read and walk on the event loop.

    Raises:
        StatusError: 413 when it has too many values; 400 when it is heavy and cannot be read.
    """
    if not is_heavy(body.data):
        return body
    async with handling(user, target, body.data):
        is_json = decoding.is_json(body.data)
        data = body.data if is_json else await offload.run(lambda: msgspec.json.encode(read(body)[0]))
        if decoding.has_more_values(data, MAX_SMALL_VALUES):
            raise decoding.too_many_values(MAX_SMALL_VALUES)
    await work_budget.pace(work_budget.of_json(data))
    return Body(data)


def check_heavy_size(document: Document) -> None:
    """Refuse a heavy request's object that is too large to be stored, before admission walks it on the event loop."""
    if offload.is_heavy():
        check_size(msgspec.json.encode(document), _MAX_OBJECT_BYTES + _SLACK_BYTES)


def read(body: Body) -> tuple[Document, list[str]]:
    """The document of a body, and complaints about keys that occur twice.

    Raises:
        StatusError: 400 when it cannot be read, 415 when its format is not known.
    """
    media_type = body.content_type.partition(";")[0].strip().lower()
    if media_type in _JSON:
        document, duplicates = decoding.decode_json(body.data)
    elif media_type == MEDIA_TYPE:
        document, duplicates = decode_protobuf(body.data), []
        decoding.check_depth(document)
    elif media_type in _YAML:
        document, duplicates = decoding.decode_yaml(body.data)
    else:
        raise errors.unsupported_media_type(body.content_type, ["application/json", "application/yaml", MEDIA_TYPE])
    return document, pruning.duplicate_fields(duplicates)


def conform(
    resource: Resource,
    schema: Schema,
    document: Document,
    options: WriteOptions,
    complaints: Sequence[str] = (),
    *,
    partial: bool = False,
    applied: bool = False,
    subresource: str = "",
) -> tuple[str, ...]:
    """Prune a document in place and return the warnings. A write of the `status` subresource needs no complete spec.

    Raises:
        StatusError: 400 when a field has a wrong type, or is unknown and the client wants strictness; 422 when a
            required one is missing.
    """
    result = pruning.conform(schema, document, partial=partial or applied)
    causes = result.causes
    if causes and subresource == "status":
        causes = [c for c in causes if c.reason != errors.CauseType.REQUIRED or not c.field.startswith("spec")]
    if causes:
        raise pruning.schema_error(resource, document, causes)
    complaints = [*(pruning.with_words_of_apply(result.unknown) if applied else result.unknown), *complaints]
    if complaints and options.field_validation == _STRICT:
        raise pruning.strict_error(resource, complaints)
    return () if options.field_validation == _IGNORE else tuple(complaints)


def read_object(
    resource: Resource, body: Body, options: WriteOptions, subresource: str = ""
) -> tuple[Document, tuple[str, ...]]:
    """The pruned object in a body, and the warnings. Raises as `read` and `conform` do."""
    document, complaints = read(body)
    return document, conform(resource, load(resource), document, options, complaints, subresource=subresource)


def read_patch(kind: PatchType, data: bytes) -> tuple[Any, list[str]]:
    """The value of a patch, and complaints about keys that occur twice.

    Raises:
        StatusError: 400 when it cannot be read.
    """
    if kind is PatchType.APPLY:
        document, duplicates = decoding.decode_yaml(data)
        return document, pruning.duplicate_fields(duplicates)
    if kind is PatchType.JSON:
        return decoding.decode_json_value(data), []
    document, duplicates = decoding.decode_json(data)
    return document, pruning.duplicate_fields(duplicates)


def check_options(options: WriteOptions) -> None:
    """Reject invalid options.

    Raises:
        StatusError: 400 or 422, naming the option.
    """
    if options.field_validation not in ("", _STRICT, "Warn", _IGNORE):
        raise errors.bad_request(
            f'fieldValidation: Unsupported value: "{options.field_validation}": '
            'supported values: "Ignore", "Strict", "Warn"'
        )
    if len(options.field_manager) > 128 or not options.field_manager.isprintable():
        raise errors.bad_request("fieldManager: Invalid value: must be at most 128 printable characters")


def check_name(target: Target, document: Document) -> None:
    """Reject a body that names a different object than the path.

    Raises:
        StatusError: 400 when name or namespace differ.
    """
    metadata = document.get("metadata") or {}
    name, namespace = metadata.get("name"), metadata.get("namespace")
    if name and name != target.name:
        raise errors.bad_request(f"the name of the object ({name}) does not match the name on the URL ({target.name})")
    if target.resource.namespaced and namespace and namespace != target.namespace:
        raise errors.bad_request(
            f"the namespace of the object ({namespace}) does not match the namespace on the URL ({target.namespace})"
        )


def check_size(value: bytes, limit: int = _MAX_OBJECT_BYTES) -> bytes:
    """Return the encoded object if it is within the store's size limit.

    Raises:
        StatusError: 413 when it is too large.
    """
    if len(value) > limit:
        raise errors.too_large(f"the object has {len(value)} bytes; at most {_MAX_OBJECT_BYTES} can be stored")
    return value
