"""Objects that differ from a valid one in a single field, for every field of a kind's schema."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from kybern.api.schema import Schema, SchemaType


def values(schema: Schema) -> list[Any]:
    """Values of the right type: first a plausible one, then some that a rule may refuse."""
    if schema.quantity:
        return ["1", "-1"]
    if schema.int_or_string:
        return [1, -1, "a", "50%"]
    if schema.format == "date-time":
        return ["2026-01-01T00:00:00.000000Z" if schema.micro else "2026-01-01T00:00:00Z"]
    if schema.format == "byte":
        return ["YQ=="]
    if schema.items is not None:
        return [[values(schema.items)[0]], []]
    by_type: dict[SchemaType, list[Any]] = {
        SchemaType.INTEGER: [1, 0, -1], SchemaType.NUMBER: [1], SchemaType.BOOLEAN: [True, False],
        SchemaType.STRING: ["a", "", "Not/ok/!"],
    }  # fmt: skip
    return by_type.get(schema.type) or [{k: values(schema.properties[k])[0] for k in sorted(schema.required)}, {}]


def variants(schema: Schema, base: Any, skip: tuple[str, ...] = (), path: str = "") -> Iterator[tuple[str, Any]]:
    """What was changed, and `base` with that change; results share their parts. Paths that end in `skip` stay."""
    if path.endswith(skip):
        return
    if path:
        for text, value in {repr(value): value for value in (*values(schema), None)}.items():
            if value != base and not (value is None and path.endswith("]")):
                yield f"{path}={text}", value
    base = base or values(schema)[0]
    if schema.items is not None:
        for change, item in variants(schema.items, base[0], skip, f"{path}[0]"):
            yield change, [item, *base[1:]]
    elif schema.additional is not None:
        for change, item in variants(schema.additional, None, skip, f"{path}[a]"):
            yield change, {**base, "a": item}
    else:
        for key, child in schema.properties.items():
            for change, item in variants(child, base.get(key), skip, f"{path}.{key}"):
                yield change, {k: v for k, v in {**base, key: item}.items() if v is not None}


def nearby(schema: Schema, base: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Like `variants`, but for every list item, and only inside the structs that `base` already has."""
    if path:
        yield from ((f"{path}={value!r}", value) for value in values(schema) if value != base)
    if isinstance(base, list) and schema.items is not None:
        for index, item in enumerate(base):
            for change, new in nearby(schema.items, item, f"{path}[{index}]"):
                yield change, [*base[:index], new, *base[index + 1 :]]
    elif isinstance(base, dict):
        for key in schema.properties or base:
            if key in base:
                yield f"{path}.{key}=None", {k: v for k, v in base.items() if k != key}
            if child := schema.child(key):
                for change, new in nearby(child, base.get(key), f"{path}.{key}"):
                    yield change, {**base, key: new}
