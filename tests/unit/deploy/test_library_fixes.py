"""The pins of libraries can be audited, and an upgrade names those that it lowers."""

import re
import sys
from pathlib import Path

from cli.replacing import older_libraries
from tests.manual import ROOT


def test_every_pin_is_exact_as_the_audit_and_the_repair_need() -> None:
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    assert [line for line in lines if not re.fullmatch(r"[\w.-]+==[\w.]+", line)] == []


def test_an_upgrade_names_a_library_that_goes_back(tmp_path: Path) -> None:
    for folder, names in (
        ("old", "idna-3.21 rich-9.0 kybern-2 gone-1"),
        ("new", "idna-3.20 rich-10.0 kybern-1 more-1"),
    ):
        for name in names.split():
            (tmp_path / folder / f"lib/python3.{sys.version_info.minor}/site-packages/{name}.dist-info").mkdir(
                parents=True
            )
    [note] = older_libraries(tmp_path / "old", tmp_path / "new")
    assert f"m1: {note}\n" in (ROOT / "docs/upgrade.md").read_text()
