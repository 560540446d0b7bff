"""Object metadata as servers keep it, and the canonical bytes of a document.

Canonical bytes begin `{"apiVersion":...,"kind":...,"metadata":{` and hold no resourceVersion: the store's revision is
the resource version, unknown until the write is done, and is spliced in with one concatenation.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from random import Random
from typing import Any

import msgspec

from kybern.api import errors
from kybern.api.errors import Cause, CauseType
from kybern.api.kind import Part, Resource
from kybern.clock import rfc3339

# Letters and digits of made-up names: no vowels, no 0, 1, 3, so that no words and no look-alikes come out (Kubernetes'
# alphabet).
NAME_ALPHABET = "bcdfghjklmnpqrstvwxz2456789"
_SUFFIX_LENGTH = 5
# A name of 63 characters, the length of a DNS label, less the suffix.
BASE_LENGTH = 63 - _SUFFIX_LENGTH

# Metadata that a client cannot set.
_SERVER_OWNED = (
    "uid",
    "creationTimestamp",
    "generation",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "selfLink",
)

_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder()
_METADATA = b'"metadata":{'


def generate_name(base: str, rng: Random) -> str:
    """A name from a generateName: the base, cut to 58 characters, and five random ones."""
    return base[:BASE_LENGTH] + "".join(rng.choices(NAME_ALPHABET, k=_SUFFIX_LENGTH))


def rebased_name(generated: str, base: str) -> str:
    """A generated name with another base, and the same random characters."""
    return base[:BASE_LENGTH] + generated[-_SUFFIX_LENGTH:]


def prepare_create(
    document: dict[str, Any], *, resource: Resource, namespace: str, uid: str, now: datetime, rng: Random
) -> None:
    """Turn a client's document into the initial state of a new object, in place.

    Sets apiVersion, kind, namespace, uid, creationTimestamp, generation and, if needed, a generated name. Drops
    server-owned fields and resets an isolated status.

    Raises:
        StatusError: 400 when apiVersion, kind, namespace or resourceVersion contradict the request; 422 when the
            object has neither a name nor a generateName.
    """
    set_type(document, resource)
    metadata = document.setdefault("metadata", {})
    set_namespace(metadata, resource, namespace)
    if requested_version(metadata).isdecimal():
        raise errors.bad_request("resourceVersion should not be set on objects to be created")
    metadata.pop("resourceVersion", None)
    for key in _SERVER_OWNED:
        metadata.pop(key, None)
    if not metadata.get("name"):
        if not metadata.get("generateName"):
            cause = Cause("metadata.name", "Required value: name or generateName is required", CauseType.REQUIRED)
            raise errors.invalid(resource.kind, resource.group, "", [cause])
        metadata["name"] = generate_name(metadata["generateName"], rng)
    metadata["uid"] = uid
    metadata["creationTimestamp"] = rfc3339(now)
    if resource.has_generation:
        metadata["generation"] = 1
    if (finalizer := resource.definition.protection) and finalizer not in metadata.get("finalizers", ()):
        metadata["finalizers"] = [*metadata.get("finalizers", ()), finalizer]
    reset_status(document, resource)


def set_type(document: dict[str, Any], resource: Resource) -> None:
    """Set apiVersion and kind; clients may leave them out.

    Raises:
        StatusError: 400 when they are set to another kind.
    """
    api_version = document.get("apiVersion") or resource.api_version
    kind = document.get("kind") or resource.kind
    if api_version != resource.api_version:
        raise errors.bad_request(
            f"the API version in the data ({api_version}) does not match the expected API version "
            f"({resource.api_version})"
        )
    if kind != resource.kind:
        raise errors.bad_request(f"the kind in the data ({kind}) does not match the expected kind ({resource.kind})")
    document["apiVersion"], document["kind"] = api_version, kind


def set_namespace(metadata: dict[str, Any], resource: Resource, namespace: str) -> None:
    """Set the namespace of the request; none for cluster-scoped kinds.

    Raises:
        StatusError: 400 when the object names another one.
    """
    if not resource.namespaced:
        metadata.pop("namespace", None)
        return
    body_namespace = metadata.get("namespace") or namespace
    if body_namespace != namespace:
        raise errors.bad_request(
            f"the namespace of the provided object does not match the namespace sent on the request "
            f"({body_namespace} is not {namespace})"
        )
    metadata["namespace"] = namespace


def reset_status(document: dict[str, Any], resource: Resource) -> None:
    """Give a new object its first status, whatever the client sent."""
    first = resource.definition.first_status
    if resource.status_isolated and first is not None:
        status = first(document)
        if status is None:
            document.pop("status", None)
        else:
            document["status"] = status


def prepare_update(new: dict[str, Any], old: Mapping[str, Any], *, resource: Resource) -> None:
    """Make a client's whole document the next state of an object, in place.

    Server-owned fields and an isolated status come from the old state. The generation is incremented if the desired
    state has changed. A resourceVersion is kept, since it is the caller's precondition.

    Raises:
        StatusError: 400 when apiVersion or kind contradict the resource.
    """
    set_type(new, resource)
    metadata, before = new.setdefault("metadata", {}), old["metadata"]
    _carry_over(metadata, before)
    if resource.status_isolated:
        if "status" in old:
            new["status"] = copy_json(old["status"])
        else:
            new.pop("status", None)
    bump_generation(new, old, resource)


def prepare_status_update(new: Mapping[str, Any], old: Mapping[str, Any], *, resource: Resource) -> dict[str, Any]:
    """The next state of an object after a status update; everything else stays unchanged.

    Field managers and a resourceVersion, the caller's precondition, come from the client's document, and so does the
    kind's `status_metadata`.
    """
    result = {key: value for key, value in old.items() if key != "status"}
    result["apiVersion"], result["kind"] = resource.api_version, resource.kind
    result["metadata"] = _merged_metadata(new, old, resource.definition.status_metadata)
    if "status" in new:
        result["status"] = new["status"]
    return result


def prepare_part_update(new: Mapping[str, Any], old: Mapping[str, Any], part: Part) -> dict[str, Any]:
    """The next state of an object after an update of one `Part`; everything else stays unchanged.

    Field managers, a resourceVersion and the part's metadata come from the client's document.
    """
    result: dict[str, Any] = copy_json(dict(old))
    result["metadata"] = _merged_metadata(new, result, part.metadata)
    part.take(result, new)
    return result


def _merged_metadata(new: Mapping[str, Any], old: Mapping[str, Any], writable: tuple[str, ...]) -> dict[str, Any]:
    metadata, sent = dict(old["metadata"]), new.get("metadata") or {}
    metadata |= {key: sent[key] for key in ("resourceVersion", "managedFields") if key in sent}
    for key in writable:
        if sent.get(key):
            metadata[key] = sent[key]
        elif metadata.get(key):
            del metadata[key]
    return metadata


def requested_version(metadata: Mapping[str, Any]) -> str:
    """The resourceVersion that a write is conditional on; empty for none. It is a number, and zero stands for none."""
    return str(metadata.get("resourceVersion") or "").lstrip("0")


def _carry_over(metadata: dict[str, Any], before: Mapping[str, Any]) -> None:
    for key in ("name", "namespace", "generateName"):
        if key in before and not metadata.get(key):
            metadata[key] = before[key]
    # A uid in the request is a precondition that the caller has checked.
    for key in _SERVER_OWNED:
        if key in before:
            metadata[key] = before[key]
        else:
            metadata.pop(key, None)


def bump_generation(new: dict[str, Any], old: Mapping[str, Any], resource: Resource) -> None:
    """Increment the generation, in place, if anything other than metadata and status has changed."""
    if not resource.has_generation:
        return
    before = int(old["metadata"].get("generation") or 0)
    changed = _desired(new) != _desired(old)
    for key in resource.definition.generation_metadata:
        changed = changed or (new["metadata"].get(key) or {}) != (old["metadata"].get(key) or {})
    new["metadata"]["generation"] = before + 1 if changed else max(before, 1)


def _desired(document: Mapping[str, Any]) -> dict[str, Any]:
    return {k: v for k, v in document.items() if k not in ("metadata", "status", "apiVersion", "kind")}


def copy_json(value: Any) -> Any:
    """A deep copy of JSON data, by writing and reading it: many times as fast as `copy.deepcopy`."""
    return _decoder.decode(_encoder.encode(value)) if isinstance(value, dict | list) else value


def encode(document: Mapping[str, Any]) -> bytes:
    """The canonical bytes: apiVersion, kind and metadata first, no resourceVersion."""
    metadata = document.get("metadata") or {}
    if "resourceVersion" in metadata:
        metadata = {k: v for k, v in metadata.items() if k != "resourceVersion"}
    ordered = {"apiVersion": document.get("apiVersion", ""), "kind": document.get("kind", ""), "metadata": metadata}
    # Existing keys keep their position in the union.
    return _encoder.encode({**ordered, **{k: v for k, v in document.items() if k not in ordered}})


def splice_resource_version(raw: bytes, revision: int) -> bytes:
    """Canonical bytes with `metadata.resourceVersion`.

    Raises:
        ValueError: when the bytes are not canonical.
    """
    # apiVersion and kind are strings, in which a quote would be escaped, so the first match is the key.
    cut = raw.index(_METADATA) + len(_METADATA)
    comma = b"" if raw[cut : cut + 1] == b"}" else b","
    return b'%b"resourceVersion":"%d"%b%b' % (raw[:cut], revision, comma, raw[cut:])
