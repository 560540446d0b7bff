"""The keys of one resource's objects by label, so that a selector reads only the objects that it may match."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kybern.api.selectors import Operator, Selector

# An object with more labels is a candidate for every selector: indexing it would take many times its own memory.
MAX_INDEXED_LABELS = 64
# No label has an empty key.
_ANY = ("", "")


class LabelIndex:
    """Covers all namespaces."""

    def __init__(self) -> None:
        self._keys: dict[tuple[str, str], set[bytes]] = {}

    def update(self, key: bytes, old: Mapping[str, str], new: Mapping[str, str]) -> None:
        """An object's labels have changed; one that does not exist has none."""
        if old == new:
            return
        for label in _indexed(old):
            self._keys[label].discard(key)
            if not self._keys[label]:
                del self._keys[label]
        for label in _indexed(new):
            self._keys.setdefault(label, set()).add(key)

    def candidates(self, selector: Selector, limit: int) -> set[bytes] | None:
        """The keys that may match; None if no requirement narrows them down to `limit` or fewer."""
        best = None
        for requirement in selector.requirements:
            if requirement.operator is Operator.IN:
                labels = (_ANY, *((requirement.key, value) for value in requirement.values))
                groups = [self._keys[label] for label in labels if label in self._keys]
                if (count := sum(map(len, groups))) <= limit:
                    best, limit = groups, count
        return None if best is None else set().union(*best)


def _indexed(labels: Mapping[str, str]) -> Iterable[tuple[str, str]]:
    return labels.items() if len(labels) <= MAX_INDEXED_LABELS else (_ANY,)
