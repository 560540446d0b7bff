"""Patches: JSON patch, merge patch and strategic merge patch, applied to a document.

Server-side apply is not a patch in this sense: `kybern.api.managed_fields.apply`.

Counterpart: apimachinery's pkg/util/strategicpatch, with evanphx/json-patch.
"""

from __future__ import annotations

from typing import Any

from kybern.api.decoding import check_depth
from kybern.api.errors import bad_request
from kybern.api.metadata import copy_json
from kybern.api.patch.json_patch import apply_operations
from kybern.api.patch.merge import merge
from kybern.api.patch.strategic import strategic_merge
from kybern.api.schema import Schema

__all__ = ["apply_patch"]

_JSON = "application/json-patch+json"
_MERGE = "application/merge-patch+json"
_STRATEGIC = "application/strategic-merge-patch+json"


def apply_patch(schema: Schema, current: dict[str, Any], patch: Any, type: str) -> dict[str, Any]:  # noqa: A002
    """The document that a patch makes of `current`; neither is changed, and the result shares nothing with them.

    `type` is the patch's media type.
    `schema` is that of the document; only strategic merge patches ask it which lists to merge, and by what.

    Raises:
        StatusError: 400 when the patch is not of its type's form; 413 when it is too large; 422 when it does not fit
            the document.
    """
    try:
        return _apply(schema, current, patch, type)
    except RecursionError:
        raise bad_request("the patch is nested too deeply") from None


def _apply(schema: Schema, current: dict[str, Any], patch: Any, type: str) -> dict[str, Any]:  # noqa: A002
    if type == _JSON:
        result = apply_operations(copy_json(current), copy_json(patch))
        # Unlike a merge, operations can build something deeper than both inputs.
        check_depth(result)
        return result
    if not isinstance(patch, dict):
        raise bad_request("the patch must be a JSON object")
    if type == _MERGE:
        return merge(copy_json(current), copy_json(patch))
    if type == _STRATEGIC:
        # As in Kubernetes, the patch's own kind is ignored: some clients name the workload's kind when patching its
        # scale.
        content = {key: value for key, value in patch.items() if key not in ("apiVersion", "kind")}
        return strategic_merge(schema, copy_json(current), copy_json(content))
    raise ValueError(f"{type} is not applied to a document")
