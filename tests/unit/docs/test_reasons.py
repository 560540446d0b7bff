"""The catalogue of reasons holds nothing unused, and the reference has all of it. mypy checks that findings use it."""

from __future__ import annotations

import re
from pathlib import Path

from docs import findings
from kybern import reasons

ROOT = Path(__file__).parents[3]
CATALOGUE = {name: value for name, value in vars(reasons).items() if name.isupper() and isinstance(value, str)}


def test_every_reason_is_listed_once() -> None:
    rows = re.findall(r"^\| (`.*?) \|", findings.page(), re.MULTILINE)
    assert sorted(re.findall(r"`(\w+)`", " ".join(rows))) == sorted(set(CATALOGUE.values()))


def test_a_constant_is_named_after_its_reason() -> None:
    assert [name for name, value in CATALOGUE.items() if name.replace("_", "") != value.upper()] == []


def test_every_reason_is_used() -> None:
    files = (path for package in ("kybern", "master", "node", "cli") for path in (ROOT / package).rglob("*.py"))
    texts = (path.read_text(encoding="utf-8") for path in files if path != ROOT / "kybern/reasons.py")
    names = {name for text in texts if "reasons" in text for name in re.findall(r"\b[A-Z0-9_]+\b", text)}
    assert sorted(CATALOGUE.keys() - names) == []
