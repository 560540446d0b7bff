"""Validation rules by kind, with Kubernetes' wording where it is known.

Validation comes after decoding, pruning and defaulting: types are right, unknown fields are gone, defaults are set.
A kind names its rules in its definition (`kybern.api.kinds`).
"""

from __future__ import annotations

from typing import Any

from kybern.api.errors import Cause
from kybern.api.kinds.kind import Part, Resource
from kybern.api.schema import load
from kybern.api.validation import metadata, structs
from kybern.api.validation.field import Causes

__all__ = ["validate", "validate_status"]


def validate(
    resource: Resource, new: dict[str, Any], old: dict[str, Any] | None, part: Part | None = None
) -> list[Cause]:
    """The validation errors of a new object (`old` is None) or of an update.

    The object must be decoded, pruned, checked and defaulted. `part` is what was changed through a subresource.
    """
    out: Causes = []
    rules = resource.definition
    metadata.validate(resource, new.get("metadata") or {}, out)
    rules.validate(new, out)
    if resource.schema is None:
        structs.validate(load(resource), new, old, out)
    if old is None:
        rules.validate_new(new, out)
        return out
    metadata.validate_update(new.get("metadata") or {}, old.get("metadata") or {}, out)
    (part or rules).validate_change(new, old, out)
    return out


def validate_status(resource: Resource, new: dict[str, Any], old: dict[str, Any]) -> list[Cause]:
    """The validation errors of a status update."""
    out: Causes = []
    metadata.validate_update(new.get("metadata") or {}, old.get("metadata") or {}, out)
    resource.definition.validate_status(new, old, out)
    return out
