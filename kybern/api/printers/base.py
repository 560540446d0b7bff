"""Columns, rows, and the texts that several kinds share: ages, labels, selectors."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, TypeVar

import msgspec

from kybern.api import selectors
from kybern.api.table import Cell, Column, Printer, Row
from kybern.api.types.base import Object, decode
from kybern.duration import format_age

__all__ = [
    "AGE", "FALLBACK", "NAME", "NONE", "UNKNOWN", "UNSET", "Cell", "Column", "Printer", "Row", "age", "flag",
    "joined", "labels", "list_with_more", "number", "printer", "selector", "table", "wide",
]  # fmt: skip

NONE = "<none>"
UNKNOWN = "<unknown>"
UNSET = "<unset>"

NAME = Column("Name", format="name", description="Name of the object, unique among those of its kind in its namespace.")
AGE = Column("Age", description="Time since the object was created.")


def wide(name: str, type_: str = "string") -> Column:
    """A column that is only shown with `-o wide`."""
    return Column(name, type_, priority=1)


def number(name: str) -> Column:
    """An integer column."""
    return Column(name, "integer")


def flag(name: str) -> Column:
    """A boolean column."""
    return Column(name, "boolean")


T = TypeVar("T", bound=Object)


def printer(kind: type[T], columns: tuple[Column, ...], cells: Callable[[T, datetime], Sequence[Cell]]) -> Printer:
    """A printer that reads documents through a view."""
    return Printer(columns, lambda data, now: Row(cells(decode(data, kind), now)))


def table(columns: tuple[Column, ...], cells: Callable[[Mapping[str, Any], datetime], Sequence[Cell]]) -> Printer:
    """A printer for raw documents, for kinds without a typed view. It fills in NAME and AGE itself."""

    def row(data: bytes, now: datetime) -> Row:
        document: dict[str, Any] = msgspec.json.decode(data)
        metadata = document["metadata"]
        created = metadata.get("creationTimestamp")
        ends = {"Name": metadata.get("name", ""), "Age": age(datetime.fromisoformat(created) if created else None, now)}
        between = iter(cells(document, now))
        return Row([ends[c.name] if c.name in ends else next(between) for c in columns])

    return Printer(columns, row)


FALLBACK = printer(Object, (NAME, AGE), lambda it, now: (it.name, age(it.metadata.creation_timestamp, now)))


def age(moment: datetime | None, now: datetime) -> str:
    """Time since a moment in a few characters."""
    return UNKNOWN if moment is None else format_age((now - moment).total_seconds())


def labels(values: Mapping[str, str]) -> str:
    """`a=b,c=d`, in the keys' order."""
    return ",".join(f"{k}={v}" for k, v in sorted(values.items())) or NONE


def selector(document: Mapping[str, Any] | None) -> str:
    """A label selector as text."""
    try:
        parsed = selectors.from_label_selector(document)
    except ValueError:
        return "<error>"
    return (selectors.to_text(parsed) if parsed is not None else "") or NONE


def list_with_more(texts: Sequence[str], limit: int = 3) -> str:
    """The first few, and how many more there are."""
    if not texts:
        return NONE
    more = len(texts) - limit
    return ",".join(texts[:limit]) + (f" + {more} more..." if more > 0 else "")


def joined(texts: Iterable[str]) -> str:
    """The strings joined by commas, or `<none>`."""
    return ",".join(texts) or NONE
