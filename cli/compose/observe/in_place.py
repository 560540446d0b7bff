"""Tells from a stored object alone that applying a manifest would not change it. Pure.

The API records which fields each manager has applied. An apply changes nothing if those are the manifest's fields, and
have its values. Whoever edits or removes a field takes it from that record, so no such edit is missed.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from cli.compose.ownership import Document, field_manager
from kybern.api import quantity


def is_in_place(manifest: Document, stored: Document, project: str) -> bool:
    """Return True only if applying the manifest would certainly change nothing. False calls for a dry run."""
    metadata = {key: value for key, value in manifest["metadata"].items() if key not in ("name", "namespace")}
    wanted = {key: value for key, value in manifest.items() if key not in ("apiVersion", "kind")}
    return not stored["metadata"].get("deletionTimestamp") and any(
        _matches({**wanted, "metadata": metadata}, stored, entry.get("fieldsV1", {}))
        for entry in stored["metadata"].get("managedFields", ())
        if (entry.get("manager"), entry.get("operation")) == (field_manager(project), "Apply")
    )


def as_stored(key: str, value: object) -> object:
    """Return a field's value as the API would store it. It rewrites quantities, so that 1000m becomes 1."""
    if key in ("limits", "requests") and isinstance(value, dict):
        with suppress(ValueError):
            return {name: quantity.canonical(amount) for name, amount in value.items()}
    return value


def _matches(wanted: object, stored: object, owned: Mapping[str, Any]) -> bool:
    """Return whether `stored` has the `wanted` value, and the managedFields tree `owned` has exactly its fields."""
    parts = {key: below for key, below in owned.items() if key != "."}
    if not parts:
        # The API does not store most empty values.
        return wanted == stored or (not wanted and stored is None)
    if isinstance(wanted, dict) and isinstance(stored, dict):
        return parts.keys() <= {f"f:{key}" for key in wanted} and all(
            _matches(as_stored(key, value), stored.get(key), parts[f"f:{key}"])
            if f"f:{key}" in parts
            else value == [] and key not in stored
            for key, value in wanted.items()
        )
    if isinstance(wanted, list) and isinstance(stored, list) and len(wanted) == len(stored) == len(parts):
        keyed = [(msgspec.json.decode(key[2:]), below) for key, below in parts.items() if key.startswith("k:")]
        return all(
            any(key.items() <= present.items() and _matches(item, present, below) for key, below in keyed)
            for item, present in zip(wanted, stored, strict=True)
        )
    return False
