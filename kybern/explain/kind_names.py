"""Resolves kind names: `deploy`, `Deployment`, `deployments.apps` and `deployments.v1.apps` are the same."""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Iterator

from kybern.api.errors import bad_request
from kybern.api.kind import Resource


def find_kind(text: str, registry: Iterable[Resource]) -> Resource:
    """The resource that a word stands for, as kubectl reads it; letter case does not matter.

    If ambiguous, the core group comes first, then built-in kinds, then custom ones.

    Raises:
        StatusError: 400 when there is none; the message suggests close matches.
    """
    normalized = text.strip().lower()
    served = [r for r in registry if "get" in r.verbs]
    fitting = [r for r in served if normalized in _names(r)]
    if fitting:
        return min(fitting, key=lambda r: (r.group != "", bool(r.defined_by), r.conversion is not None, r.group))
    similar = difflib.get_close_matches(normalized, sorted({r.singular or r.kind.lower() for r in served}), 1)
    hint = f"; did you mean {similar[0]}?" if similar else ": `kubectl api-resources` lists the kinds"
    raise bad_request(f"there is no kind {text[:100]!r}{hint}")


def _names(resource: Resource) -> Iterator[str]:
    plain = (resource.plural, resource.singular or resource.kind.lower(), resource.kind.lower())
    yield from (*plain, *resource.short_names)
    for name in plain:
        yield f"{name}.{resource.group}"
        yield f"{name}.{resource.version}.{resource.group}"
        yield f"{name}.{resource.version}"
