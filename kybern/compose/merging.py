"""Merges documents, later ones taking precedence, like `docker compose -f A -f B`."""

from __future__ import annotations

from typing import Any

from kybern.compose.text import Document, Override

# Lists that form a single value: replaced, not concatenated.
_WHOLE = frozenset({"command", "entrypoint", "test"})


def merged(below: Any, above: Any, key: str = "") -> Any:
    """Merge two values: mappings recursively, lists by concatenation; otherwise the later one wins.

    Override markers are kept, since they also apply to bases merged in later. `plain` removes them.
    """
    if isinstance(above, Override) or below is None:
        return above
    if above is None:
        return below
    if isinstance(below, Override):
        return Override(merged(below.value, above, key))
    if isinstance(below, dict) and isinstance(above, dict):
        if key == "logging" and below.get("driver") != above.get("driver", below.get("driver")):
            return above
        names: Document = {**below, **above}
        return {n: merged(below.get(n), above.get(n), n) for n in names}
    if isinstance(below, list) and isinstance(above, list) and key not in _WHOLE:
        return [*below, *(item for item in above if item not in below)]
    return above


def plain(value: Any) -> Any:
    """Strip override markers and drop values that were reset."""
    if isinstance(value, Override):
        return plain(value.value)
    if isinstance(value, dict):
        return {k: plain(v) for k, v in value.items() if not (isinstance(v, Override) and v.value is None)}
    return [plain(v) for v in value] if isinstance(value, list) else value
