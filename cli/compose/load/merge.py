"""Merges documents, later ones taking precedence, like `docker compose -f A -f B`."""

from __future__ import annotations

from typing import Any

from cli.compose.load.yaml_tags import Override
from kybern.document import Document

# Lists that form a single value: replaced, not concatenated.
_REPLACED_KEYS = frozenset({"command", "entrypoint", "test"})
_PAIRS = frozenset({"environment", "args", "labels", "annotations"})


def merge_values(base: Any, override: Any, key: str = "") -> Any:
    """Merge two values: mappings recursively, lists by concatenation; otherwise the later one wins.

    Override markers are kept, since they also apply to bases merged in later. `strip_overrides` removes them.
    """
    if isinstance(override, Override) or base is None:
        return override
    if override is None:
        return None if key in _REPLACED_KEYS else base
    if isinstance(base, Override):
        return Override(merge_values(base.value, override, key))
    if isinstance(base, dict) and isinstance(override, dict):
        if key == "logging" and base.get("driver") != override.get("driver", base.get("driver")):
            return override
        names: Document = {**base, **override}
        if key in _PAIRS and not any(isinstance(value, dict | list) for value in names.values()):
            # A name without a value replaces the earlier value, too.
            return names
        return {n: merge_values(base.get(n), override[n], n) if n in override else base[n] for n in names}
    if isinstance(base, list) and isinstance(override, list) and key not in _REPLACED_KEYS:
        return [*base, *(item for item in override if item not in base)]
    return override


def strip_overrides(value: Any) -> Any:
    """Strip override markers and drop values that were reset."""
    if isinstance(value, Override):
        return strip_overrides(value.value)
    if isinstance(value, dict):
        return {k: strip_overrides(v) for k, v in value.items() if not (isinstance(v, Override) and v.value is None)}
    return [strip_overrides(v) for v in value] if isinstance(value, list) else value
