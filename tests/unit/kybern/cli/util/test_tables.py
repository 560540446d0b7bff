"""Tables and sizes as the commands print them."""

from __future__ import annotations

from kybern.cli.util.tables import format_size, render


def test_tables_have_aligned_columns_and_no_trailing_space() -> None:
    assert render([("A", "LONG"), ("abc", "x"), ("d", "")]) == "A     LONG\nabc   x\nd"
    assert render([]) == ""


def test_sizes_are_short() -> None:
    sizes = [0, 999, 1000, 999_949, 999_950, 2 * 1024**3, 5 * 10**12]
    assert [format_size(n) for n in sizes] == ["0 B", "999 B", "1.0 kB", "999.9 kB", "1.0 MB", "2.1 GB", "5000.0 GB"]
