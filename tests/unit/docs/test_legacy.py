"""Code for older versions is marked, so that a search finds all of it (CONTRIBUTING.md)."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from kybern.version import is_too_old
from tests.manual import ROOT

_MARK = re.compile(r"(?:Legacy|Stored) \((\d+\.\d+\.\d+)\): ")
_RELEASES = re.findall(r"^## (\d+\.\d+\.\d+)", (ROOT / "docs/changelog.md").read_text(encoding="utf-8"), re.MULTILINE)
_NAMES_A_RELEASE = re.compile(
    rf"(?<![\d.])(?:{'|'.join(map(re.escape, _RELEASES))})(?![\d/]|\.\d)|\b[Oo]lder (?:agent|master)s?\b"
)
# How many lines from its mark a version may be named again.
_REACH = 3
# The release number itself, settings as described to users, and versions of the CNI specification.
_EXEMPT = ("kybern/version.py", "kybern/config/models.py", "node/network/pods/cni.py")


def sources() -> Iterator[tuple[str, str]]:
    """The path and text of each module that is not generated."""
    for package in ("kybern", "master", "node", "store", "cli", "lab"):
        for file in sorted((ROOT / package).rglob("*.py")):
            if not file.is_relative_to(ROOT / "kybern/pb"):
                yield str(file.relative_to(ROOT)), file.read_text(encoding="utf-8")


def unmarked(path: str, text: str) -> Iterator[int]:
    marked = [number for number, line in enumerate(text.splitlines(), 1) if _MARK.search(line)]
    if 1 in marked or path in _EXEMPT:
        return
    if path.rpartition("/")[2].startswith("legacy"):
        yield 1
    for match in _NAMES_A_RELEASE.finditer(text):
        number = text.count("\n", 0, match.start()) + 1
        is_about_cni = "cniVersion" in text.split("\n")[number - 1]
        if not is_about_cni and not any(abs(number - line) <= _REACH for line in marked):
            yield number


def test_code_for_older_versions_is_marked() -> None:
    places = [f"{path}:{line}" for path, text in sources() for line in unmarked(path, text)]
    assert not places, "write `Legacy (VERSION): what it does.` or `Stored (VERSION): ...` here"


def test_marks_name_a_release() -> None:
    versions = {version for _, text in sources() for version in _MARK.findall(text)}
    assert versions
    assert versions <= set(_RELEASES)


def outlived(text: str) -> list[str]:
    return [version for version in re.findall(r"Legacy \(([\d.]+)\)", text) if is_too_old(version)]


def test_no_code_for_mixed_versions_has_outlived_its_release() -> None:
    assert outlived("# Legacy (0.5.0): its agents send none.\n# Stored (0.1.0): it wrote none.") == ["0.5.0"]
    assert [path for path, text in sources() if outlived(text)] == [], "delete this code"


@pytest.mark.parametrize(
    ("path", "text", "lines"),
    [
        ("node/a.py", "x = 1\n# Agents of 0.1.0 send none.", [2]),
        ("node/a.py", "x = 1\n# Older masters send none.", [2]),
        ("node/a.py", "x = 1\n# Legacy (0.1.0): its agents send none.\n\n\n\n\n# As for 0.2.0.", [7]),
        ("node/a.py", 'x = "10.0.1.0/24", "192.0.2.0"', []),
        ("node/legacy.py", '"""Old things."""', [1]),
        ("node/legacy.py", '"""Legacy (0.2.0): old things."""\n\n\n\n\n# As in 0.1.0.', []),
    ],
)
def test_a_missing_mark_is_found(path: str, text: str, lines: list[int]) -> None:
    assert list(unmarked(path, text)) == lines
