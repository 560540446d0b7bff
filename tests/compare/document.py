"""Writes the tables of docs/reference/known-differences.md: `python -m tests.compare.document`."""

from __future__ import annotations

from pathlib import Path

from tests.compare.diff import as_markdown

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "known-differences.md"
_BEGIN, _END = "<!-- differences -->\n", "<!-- end -->\n"


def page() -> str:
    """The page with current tables."""
    before, _, rest = PAGE.read_text().partition(_BEGIN)
    return f"{before}{_BEGIN}\n{as_markdown()}\n{_END}{rest.partition(_END)[2]}"


if __name__ == "__main__":
    PAGE.write_text(page())
