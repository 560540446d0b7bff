"""The columns and rows of a table (meta/v1 `Table`). `kybern.api.printers` fills them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

Cell = str | int | None


@dataclass(frozen=True, slots=True)
class Column:
    """A column header. Priority 0 is always shown, 1 only with `-o wide`."""

    name: str
    type: str = "string"
    format: str = ""
    priority: int = 0
    description: str = ""

    def document(self) -> dict[str, Any]:
        """The columnDefinition of a Table."""
        return {
            "name": self.name,
            "type": self.type,
            "format": self.format,
            "description": self.description,
            "priority": self.priority,
        }


class Row(NamedTuple):
    """Cells in the order of the columns, and conditions of the row (`Completed` for pods that have ended)."""

    cells: Sequence[Cell]
    conditions: Sequence[Mapping[str, str]] = ()


@dataclass(frozen=True, slots=True)
class Printer:
    """How one kind is shown: its columns, and the row of a document as of a moment."""

    columns: tuple[Column, ...]
    row: Callable[[bytes, datetime], Row]
