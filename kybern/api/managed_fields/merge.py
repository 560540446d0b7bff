"""Merges what a manager applies into an object, and removes what nobody applies any more."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

from kybern.api.managed_fields.fieldset import Fields
from kybern.api.managed_fields.path_elements import (
    ItemKey,
    MissingKeyError,
    element,
    format_path,
    keys_of,
    strict_keys_of,
)
from kybern.api.metadata import copy_json
from kybern.api.schema import Schema, SchemaType


class NotMergeableError(ValueError):
    """The applied configuration has ambiguous list items; the message says where."""


def check(schema: Schema, applied: Mapping[str, Any], path: tuple[str, ...] = ()) -> None:
    """Check that every item of a keyed list has a unique key.

    Raises:
        NotMergeableError: when they do not.
    """
    for key, value in applied.items():
        child = schema.child(key)
        if child is not None:
            _check(child, value, (*path, f"f:{key}"))


def _check(schema: Schema, value: Any, path: tuple[str, ...]) -> None:
    if isinstance(value, dict):
        check(schema, value, path)
    elif isinstance(value, list) and schema.type is SchemaType.ARRAY:
        try:
            keys = strict_keys_of(schema, value)
        except MissingKeyError as error:
            raise NotMergeableError(f"{format_path(path)}: {error}") from None
        if keys is None:
            return
        seen: set[ItemKey] = set()
        for key, item in zip(keys, value, strict=True):
            item_path = (*path, element(schema, key))
            if key in seen:
                raise NotMergeableError(f"{format_path(path)}: duplicate entries for key {format_path(item_path[-1:])}")
            seen.add(key)
            if schema.items is not None:
                _check(schema.items, item, item_path)


def merge(schema: Schema | None, live: Any, applied: Any) -> Any:
    """The live value with the applied one merged in; shares nothing with either."""
    if isinstance(applied, dict) and isinstance(live, dict) and not (schema is not None and _atomic(schema)):
        result = {k: copy_json(v) for k, v in live.items() if k not in applied}
        merged = {k: merge(schema.child(k) if schema else None, live.get(k), v) for k, v in applied.items()}
        # In the order of the live object, so that an unchanged object stays the same byte for byte.
        return {k: merged.pop(k) if k in merged else result[k] for k in live} | merged
    if isinstance(applied, list) and isinstance(live, list) and schema is not None:
        return _merge_lists(schema, live, applied)
    return copy_json(applied)


def _atomic(schema: Schema) -> bool:
    return schema.atomic or (schema.preserve_unknown and not schema.properties)


def _merge_lists(schema: Schema, live: list[Any], applied: list[Any]) -> list[Any]:
    live_keys, applied_keys = keys_of(schema, live), keys_of(schema, applied)
    if live_keys is None or applied_keys is None:
        return list(copy_json(applied))
    present = dict(zip(live_keys, live, strict=True))
    applied_by_key = dict(zip(applied_keys, applied, strict=True))
    left = deque((place, key) for place, key in enumerate(live_keys) if key not in applied_by_key)
    bounds = _bounds({key: place for place, key in enumerate(live_keys)}, applied_keys)
    result: list[Any] = []
    for (key, item), bound in zip(applied_by_key.items(), bounds, strict=True):
        # Other managers' items keep their relative position.
        while left and left[0][0] < bound:
            result.append(copy_json(present[left.popleft()[1]]))
        result.append(merge(schema.items, present[key], item) if key in present else copy_json(item))
    return result + [copy_json(present[key]) for _, key in left]


def _bounds(places: Mapping[ItemKey, int], applied: Sequence[ItemKey]) -> list[int]:
    """For each applied item, its position in the live list, or that of the next item that has one.

    New trailing items go last.
    """
    bound = len(places)
    result = []
    for key in reversed(applied):
        bound = places.get(key, bound)
        result.append(bound)
    return result[::-1]


def remove(schema: Schema | None, value: Any, fields: Fields, owned: Fields) -> Any:
    """Remove the fields in a set that no longer have an owner, in place, and return the value.

    Args:
        schema: Schema of the value.
        value: An object or list.
        fields: What the manager owned until now, below this value.
        owned: What any manager owns from now on, below this value.
    """
    if isinstance(value, dict):
        for key in list(value):
            below = fields.get(f"f:{key}")
            if below is None:
                continue
            still_owned = owned.get(f"f:{key}")
            if still_owned is None:
                del value[key]
            elif below:
                # Also where nothing is kept below: an empty map or list that is applied takes its content away.
                value[key] = remove(schema.child(key) if schema is not None else None, value[key], below, still_owned)
    elif isinstance(value, list) and schema is not None:
        keys = keys_of(schema, value)
        if keys is not None:
            return _remove_items(schema, value, keys, fields, owned)
    return value


def _remove_items(
    schema: Schema, value: list[Any], keys: Sequence[ItemKey], fields: Fields, owned: Fields
) -> list[Any]:
    result = []
    for key, item in zip(keys, value, strict=True):
        name = element(schema, key)
        below, still_owned = fields.get(name), owned.get(name)
        if below is not None and still_owned is None:
            continue
        result.append(remove(schema.items, item, below, still_owned) if below and still_owned is not None else item)
    return result
