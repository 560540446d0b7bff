"""Kubernetes' strategic merge patch: a merge patch that knows by which key the items of a list are told apart.

What the directives of a patch mean:

- `$patch: replace` in an object (or as an item of a list) puts the patch's content in place of what is there;
  `$patch: delete` empties the object, or removes the list item with the same key;
- `$setElementOrder/FIELD` gives the order of the items of a list; items that it does not name keep their place
  relative to their old neighbours;
- `$deleteFromPrimitiveList/FIELD` names values to remove from a list of scalars;
- `$retainKeys` names the only keys that may stay in an object (a volume whose source changes, a strategy).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable
from typing import Any

from kybern.api.errors import Reason, StatusError, bad_request, too_large
from kybern.api.schema import Schema

_PATCH = "$patch"
_RETAIN_KEYS = "$retainKeys"
_DELETE_FROM = "$deleteFromPrimitiveList/"
_ORDER = "$setElementOrder/"

# Each merge into an item costs as much as the item is large.
_MAX_MERGES = 100

# Defaults for list keys that an item omits.
KEY_DEFAULTS = {"protocol": "TCP"}


def strategic_merge(schema: Schema | None, target: dict[str, Any], patch: dict[str, Any]) -> dict[str, Any]:
    """Merge a patch into a document. Both arguments may be modified.

    Raises:
        StatusError: 400 when a directive is not of its form, 422 when an item has no key to merge by.
    """
    directive = patch.pop(_PATCH, None)
    if directive == "replace":
        return _without_directives(schema, patch)
    if directive == "delete":
        return {}
    if directive not in (None, "merge"):
        raise bad_request(f"unknown patch type {directive!r} in {_PATCH}: must be replace, delete or merge")
    _retain(target, patch)
    orders = _take(patch, _ORDER)
    deletions = _take(patch, _DELETE_FROM)
    for field, values in deletions.items():
        if isinstance(target.get(field), list):
            deleted = set(map(_frozen, values))
            target[field] = [item for item in target[field] if _frozen(item) not in deleted]
    for key, value in patch.items():
        child = schema.child(key) if schema is not None else None
        if value is None:
            target.pop(key, None)
        elif isinstance(value, dict):
            target[key] = _merge_object(child, target.get(key), value)
        elif isinstance(value, list) and child is not None and "merge" in child.patch_strategy:
            target[key] = _merge_list(child, target.get(key), value, orders.get(key))
        else:
            target[key] = value
    for field, order in orders.items():
        if field not in patch and isinstance(target.get(field), list):
            child = schema.child(field) if schema is not None else None
            target[field] = _ordered(_keys_of(child, order), target[field], target[field], order)
    return target


def _take(patch: dict[str, Any], prefix: str) -> dict[str, list[Any]]:
    """Remove the directives with a prefix from a patch; their lists by field."""
    keys = [key for key in patch if key.startswith(prefix)]
    result = {}
    for key in keys:
        value = patch.pop(key)
        if not isinstance(value, list):
            raise bad_request(f"invalid patch format: {key} must be a list")
        result[key.removeprefix(prefix)] = value
    return result


def _retain(target: dict[str, Any], patch: dict[str, Any]) -> None:
    keep = patch.pop(_RETAIN_KEYS, None)
    if keep is None:
        return
    if not isinstance(keep, list):
        raise bad_request(f"invalid patch format: {_RETAIN_KEYS} must be a list of keys")
    keep = set(map(_frozen, keep))
    for key, value in patch.items():
        if value is not None and not key.startswith("$") and key not in keep:
            raise bad_request(f"invalid patch format: {_RETAIN_KEYS} does not name {key!r}, which the patch sets")
    for key in [k for k in target if k not in keep]:
        del target[key]


def _merge_object(schema: Schema | None, present: Any, value: dict[str, Any]) -> dict[str, Any]:
    if schema is not None and "replace" in schema.patch_strategy:
        return _without_directives(schema, value)
    return strategic_merge(schema, present if isinstance(present, dict) else {}, value)


def _without_directives(schema: Schema | None, patch: dict[str, Any]) -> dict[str, Any]:
    """The content of a patch, with nothing to merge it into."""
    return strategic_merge(schema, {}, {k: v for k, v in patch.items() if k not in (_PATCH, _RETAIN_KEYS)})


# --- lists


def _merge_list(schema: Schema, present: Any, patch: list[Any], order: list[Any] | None) -> list[Any]:
    before: list[Any] = present if isinstance(present, list) else []
    if not schema.patch_merge_key:
        existing, added = set(map(_frozen, before)), {_frozen(item): item for item in patch}
        merged = [*before, *(item for key, item in added.items() if key not in existing)]
        return merged if order is None else _ordered(_frozen, merged, before, order)
    merger = _ItemMerger(schema, list(before), order)
    merged = merger.merge(patch)
    if order is None or merger.replaced:
        return merged
    return _ordered(merger.key, merged, before, order)


class _ItemMerger:
    """Merges items of a list of objects by their key."""

    def __init__(self, schema: Schema, items: list[Any], order: list[Any] | None) -> None:
        self._schema = schema.items
        self._merge_key = schema.patch_merge_key
        self._all_keys = schema.list_map_keys or (schema.patch_merge_key,)
        self._items = items
        self._order = order
        self.replaced = False
        # The position of the first item with each merge key, and with each full key.
        self._by_key: dict[Hashable, int] = {}
        self._by_full_key: dict[Hashable, int] = {}
        self._repeated: set[Hashable] = set()
        self._merges: Counter[int] = Counter()

    def key(self, item: Any) -> Hashable:
        value = item.get(self._merge_key) if isinstance(item, dict) else None
        if value is None or isinstance(value, dict | list):
            message = f"map: {item} does not contain declared merge key: {self._merge_key}"
            raise StatusError(422, Reason.INVALID, message)
        merge_value: Hashable = value
        return merge_value

    def merge(self, patch: list[Any]) -> list[Any]:
        merged_items, deleted = [], []
        for item in patch:
            directive = item.pop(_PATCH, None) if isinstance(item, dict) else None
            if directive is None:
                merged_items.append(item)
            elif directive == "delete":
                deleted.append(item)
            elif directive == "replace":
                self.replaced = True
                merged_items += [item] if item else []
            else:
                raise bad_request(f"unknown patch type {directive!r} in an item of a list: must be replace or delete")
        self._delete(deleted)
        if self.replaced:
            self._items = []
        self._check_order(merged_items)
        for entries in (merged_items, self._order or ()):
            self._repeated.update(key for key, count in Counter(map(self.key, entries)).items() if count > 1)
        for at, item in enumerate(self._items if merged_items else ()):
            if isinstance(item, dict):
                self._index(item, at)
        for item in merged_items:
            self._merge_one(item)
        return self._items

    def _index(self, item: dict[str, Any], at: int) -> None:
        if self._by_key.setdefault(self.key(item), at) != at:
            self._repeated.add(self.key(item))
        self._by_full_key.setdefault(self._full_key(item), at)

    def _delete(self, deleted: list[dict[str, Any]]) -> None:
        """Remove items by their merge key, or by their full key where the patch states it."""
        keys, full_keys = set(), set()
        for item in deleted:
            key = self.key(item)
            if all(k in item for k in self._all_keys):
                full_keys.add(self._full_key(item))
            else:
                keys.add(key)
        if deleted:
            self._items = [
                existing
                for existing in self._items
                if _frozen(existing.get(self._merge_key)) not in keys and self._full_key(existing) not in full_keys
            ]

    def _check_order(self, items: list[Any]) -> None:
        if self._order is None:
            return
        ordered_keys = {self.key(entry) for entry in self._order}
        for item in items:
            if self.key(item) not in ordered_keys:
                raise bad_request(
                    f"the item with {self._merge_key}={item[self._merge_key]} is not in $setElementOrder of its list"
                )

    def _merge_one(self, item: dict[str, Any]) -> None:
        at = self._find(item)
        if at is None:
            self._index(item, len(self._items))
            self._items.append(_without_directives(self._schema, item))
        else:
            self._merges[at] += 1
            if self._merges[at] > _MAX_MERGES:
                raise too_large(f"the patch names the same {self._merge_key} more than {_MAX_MERGES} times in a list")
            self._items[at] = strategic_merge(self._schema, self._items[at], item)

    def _find(self, item: dict[str, Any]) -> int | None:
        """The position of the item that a patch item refers to.

        Ports are told apart by two fields, port and protocol, but clients merge by the port alone. So an item is met
        by its merge key as long as that says which one; only when the patch or the list holds several of that key do
        the other fields decide.
        """
        key = self.key(item)
        first = self._by_key.get(key)
        if len(self._all_keys) == 1 or key not in self._repeated:
            return first
        return self._by_full_key.get(self._full_key(item), None if all(k in item for k in self._all_keys) else first)

    def _full_key(self, item: dict[str, Any]) -> tuple[Any, ...]:
        return tuple(_frozen(item.get(k, KEY_DEFAULTS.get(k))) for k in self._all_keys)


def _keys_of(schema: Schema | None, order: list[Any]) -> Callable[[Any], Hashable]:
    """How the items of a list are told apart; by what the order names when the schema does not say."""
    if schema is not None and schema.patch_merge_key:
        merge_key = schema.patch_merge_key
    elif order and isinstance(order[0], dict) and len(order[0]) == 1:
        merge_key = next(iter(order[0]))
    else:
        return _frozen
    return lambda item: _frozen(item.get(merge_key) if isinstance(item, dict) else item)


def _frozen(value: Any) -> Hashable:
    return value if isinstance(value, Hashable) else repr(value)


def _ordered(key: Callable[[Any], Hashable], merged: list[Any], before: list[Any], order: list[Any]) -> list[Any]:
    """The merged items: those that `order` names in its order, the others where they were relative to the old ones."""
    positions = {key(entry): place for place, entry in reversed(list(enumerate(order)))}
    old = {key(item): place for place, item in reversed(list(enumerate(before)))}
    ordered = sorted((item for item in merged if key(item) in positions), key=lambda item: positions[key(item)])
    others = [item for item in merged if key(item) not in positions]
    result: list[Any] = []
    at = 0
    for item in ordered:
        old_position = old.get(key(item))
        while (
            at < len(others)
            and old_position is not None
            and key(others[at]) in old
            and old[key(others[at])] < old_position
        ):
            result.append(others[at])
            at += 1
        result.append(item)
    return result + others[at:]
