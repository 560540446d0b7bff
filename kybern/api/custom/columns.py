"""The tables of custom resources: columns that a definition describes by JSONPath."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec

from kybern.api.custom.jsonpath import Path
from kybern.api.printers.base import AGE, NAME, UNKNOWN, Cell, Column, Printer, Row, age

_AGE = {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp", "description": AGE.description}


def printer(columns: Iterable[Mapping[str, Any]]) -> Printer:
    """The printer of a version; name and age when it describes no columns."""
    described = list(columns) or [_AGE]
    heads = [_head(column) for column in described]
    readers = [(str(column.get("type")), Path(column["jsonPath"])) for column in described]

    def row(data: bytes, now: datetime) -> Row:
        document = msgspec.json.decode(data)
        return Row([document["metadata"].get("name", ""), *(_cell(k, p.find(document), now) for k, p in readers)])

    return Printer((NAME, *heads), row)


def _head(column: Mapping[str, Any]) -> Column:
    return Column(
        column["name"],
        str(column.get("type")),
        format=column.get("format", ""),
        priority=column.get("priority", 0),
        description=column.get("description")
        or f"Custom resource definition column (in JSONPath format): {column['jsonPath']}",
    )


def _cell(kind: str, matches: Sequence[Any], now: datetime) -> Cell:
    values = [value for value in matches if value is not None]
    if not values:
        return None
    if kind == "date":
        return _since(values[0], now)
    if kind in ("integer", "number") and isinstance(values[0], int | float) and not isinstance(values[0], bool):
        return int(values[0]) if kind == "integer" else _text(values[0])
    return " ".join(map(_text, values))


def _since(value: Any, now: datetime) -> str:
    try:
        return age(datetime.fromisoformat(value), now)
    except (TypeError, ValueError):
        return UNKNOWN


def _text(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
