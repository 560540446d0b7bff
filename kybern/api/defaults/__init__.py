"""Kubernetes' default values, by kind.

Defaulting runs on every write, before validation, and is idempotent. The published schemas contain no defaults, so each
kind names a function in its definition (`kybern.api.kinds`). These expect type-checked documents.

Counterpart: `defaults.go` of each group in Kubernetes' pkg/apis.
"""

from __future__ import annotations

from typing import Any

from kybern.api.kind import Resource

__all__ = ["apply_defaults"]


def apply_defaults(resource: Resource, document: dict[str, Any]) -> None:
    """Set the unset fields of an object that have a default, in place."""
    resource.definition.default(document)
