"""Tables in kubectl's style, and the output format option. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

import typer

Output = Literal["table", "json"]
OutputOption = Annotated[Output, typer.Option("--output", "-o", help="Output format.")]


def render(rows: Sequence[Sequence[str]]) -> str:
    """Columns as wide as they need to be, three spaces between them; the first row is the heading."""
    widths = [max(len(row[n]) for row in rows) for n in range(len(rows[0]))] if rows else []
    lines = ("   ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) for row in rows)
    return "\n".join(line.rstrip() for line in lines)
