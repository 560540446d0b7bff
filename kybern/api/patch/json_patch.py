"""JSON patch (RFC 6902), by the package `jsonpatch`.

Kubernetes takes more than the RFC does, and clients rely on it: Go's encoder leaves out an empty `value`, and testing
for null is the way to test that a field is absent. Such operations are rewritten into ones that the RFC allows.
"""

from __future__ import annotations

import re
from typing import Any

import jsonpatch
import msgspec

from kybern.api.errors import Reason, StatusError, bad_request, too_large

# Kubernetes' bounds: operations in one patch, and bytes that its `copy` operations may add up to. Without the second
# a short patch of copies doubles a document again and again.
_MAX_OPERATIONS = 10_000
_MAX_COPIED_BYTES = 3 * 1024 * 1024
_INDEX = re.compile(r"[+-]?[0-9]{1,18}")


def apply_operations(document: dict[str, Any], patch: Any) -> dict[str, Any]:
    """The document after the operations; the input may be modified.

    Raises:
        StatusError: 400 when the patch is not a list of operations, 413 when it is too large, 422 when an operation
            is incomplete or does not fit the document.
    """
    if not isinstance(patch, list) or not all(isinstance(operation, dict | None) for operation in patch):
        raise bad_request("a JSON patch must be a list of operations")
    if len(patch) > _MAX_OPERATIONS:
        raise too_large(f"the allowed maximum operations in a JSON patch is {_MAX_OPERATIONS}, got {len(patch)}")
    result: Any = document
    copied = 0
    for index, operation in enumerate(patch):
        where = f"operation {index} of the JSON patch"
        try:
            standard = _standardized(result, operation)
            if standard is None:
                continue
            if standard["op"] == "copy":
                copied += _size(result, standard)
                if copied > _MAX_COPIED_BYTES:
                    raise too_large(f"the copy operations of the patch add up to more than {_MAX_COPIED_BYTES} bytes")
            result = jsonpatch.JsonPatch([standard]).apply(result, in_place=True)
        # The library's messages contain whole documents, so we replace them.
        except jsonpatch.JsonPatchTestFailed:
            raise _patch_error(f"{where}: testing path {operation['path']} failed: the value differs") from None
        except (jsonpatch.JsonPatchConflict, jsonpatch.JsonPointerException):
            raise _patch_error(f"{where}: {operation['op']} {_paths(operation)}: the path does not exist") from None
        except (jsonpatch.InvalidJsonPatch, KeyError, TypeError, AttributeError, ValueError):
            raise _patch_error(
                f"{where} is not valid: it must be an object with op, path and what the op needs"
            ) from None
    if not isinstance(result, dict):
        raise _patch_error("the result of the JSON patch is not an object")
    return result


def _standardized(document: Any, operation: dict[str, Any]) -> dict[str, Any] | None:
    """The operation of the RFC that does what Kubernetes does; None if that is nothing."""
    op, value = operation["op"], operation.get("value")
    path, absent = _locate(document, operation["path"], inserting=op in ("add", "copy", "move"))
    standard = {"op": op, "path": path, "value": value}
    if op in ("copy", "move"):
        standard["from"], no_source = _locate(document, operation["from"], inserting=False)
        if op == "copy" and no_source:
            return {"op": "add", "path": path, "value": None}
    if absent and op == "test" and value is None:
        return None
    return {**standard, "op": "add"} if absent and op == "replace" else standard


def _locate(document: Any, path: str, *, inserting: bool) -> tuple[str, bool]:
    """A pointer with negative indices counted from the end, and whether it names a missing member of an object."""
    parts = jsonpatch.JsonPointer(path).parts
    absent = False
    for position, part in enumerate(parts):
        last = position == len(parts) - 1
        if isinstance(document, list) and _INDEX.fullmatch(part):
            index = int(part)
            if index < 0:
                index += len(document) + 1 if inserting and last else len(document)
            parts[position] = str(index)
            document = document[index] if 0 <= index < len(document) else None
        elif isinstance(document, dict):
            absent = last and part not in document
            document = document.get(part)
        else:
            break
    return jsonpatch.JsonPointer.from_parts(parts).path, absent


def _size(document: Any, operation: dict[str, Any]) -> int:
    """Bytes that a copy operation copies."""
    return len(msgspec.json.encode(jsonpatch.JsonPointer(operation["from"]).resolve(document)))


def _paths(operation: dict[str, Any]) -> str:
    return " to ".join(str(operation[k]) for k in ("from", "path") if k in operation)


def _patch_error(reason: str) -> StatusError:
    message = f"the server rejected our request due to an error in our request: {reason}"
    return StatusError(422, Reason.INVALID, message)
