"""The pages that the systemd units name as their documentation."""

from __future__ import annotations

import re

from tests.manual import ROOT


def test_the_pages_that_the_units_name_exist() -> None:
    units = "".join(unit.read_text() for unit in (ROOT / "deploy/systemd").iterdir())
    pages = re.findall(r"^Documentation=file:///opt/kybern/share/doc/kybern/(.*)", units, re.MULTILINE)
    assert pages
    assert [page for page in pages if not (ROOT / page).exists()] == []
