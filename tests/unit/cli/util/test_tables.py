"""Tables as the commands print them."""

from __future__ import annotations

from cli.util.tables import render


def test_tables_have_aligned_columns_and_no_trailing_space() -> None:
    assert render([("A", "LONG"), ("abc", "x"), ("d", "")]) == "A     LONG\nabc   x\nd"
    assert render([]) == ""
