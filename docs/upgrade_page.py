"""Fills the tables of the page of upgrade notes from deploy/upgrade-notes.yaml."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from cli.cluster.fleet.upgrades.upgrade_notes import PAGE, Note, tables_in

ROOT = Path(__file__).parents[1]
FILE = ROOT / PAGE
_TABLE = re.compile(r"(<!-- notes: (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)


def page() -> str:
    """The page with the present notes."""
    tables = tables_in((ROOT / "deploy/upgrade-notes.yaml").read_bytes())
    return _TABLE.sub(lambda match: f"{match[1]}\n{_table(tables[match[2]])}\n{match[3]}", FILE.read_text("utf-8"))


def _table(notes: Sequence[Note]) -> str:
    lines = ["| if you have | do this | or else |", "|---|---|---|"]
    lines += (f"| {note.subject} | {note.advice} | {note.otherwise} |" for note in notes)
    return "".join(f"{line}\n" for line in lines)
