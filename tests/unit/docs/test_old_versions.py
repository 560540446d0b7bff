"""The manual describes today's version. Only the changelog and the page on upgrading name earlier ones."""

from __future__ import annotations

import re

from kybern.version import RELEASE
from tests.manual import ROOT

_DOCS = ROOT / "docs"
_SECTIONS = re.findall(r"^## (\d+\.\d+\.\d+)", (_DOCS / "changelog.md").read_text(encoding="utf-8"), re.MULTILINE)
_RELEASES = [release for release in _SECTIONS if release != RELEASE]
# With a `+` and its build, a version is the output of a command in an example.
_OLD_VERSION = re.compile(
    rf"(?<![\d.])(?:{'|'.join(map(re.escape, _RELEASES))})(?![\d/+]|\.\d)"
    r"|\b[Oo]lder (?:agents?|clients?|daemons?|masters?|Kybern)\b"
)
_MAY_NAME_VERSIONS = ("changelog.md", "upgrade.md")


def test_no_page_names_an_old_version() -> None:
    pages = (str(path.relative_to(_DOCS)) for path in sorted(_DOCS.rglob("*.md")))
    mentions = [
        f"{page}: {mention}"
        for page in pages
        if page not in _MAY_NAME_VERSIONS
        for mention in _OLD_VERSION.findall((_DOCS / page).read_text(encoding="utf-8"))
    ]
    assert mentions == [], "say what holds today, and write the step into the changelog"


def test_a_version_is_told_from_an_address_and_from_a_commands_output() -> None:
    text = "Nodes of 0.5.0. An older agent. 10.0.1.0/24, 192.0.2.0 and 0.6.0+g1a2b3c4d5e."
    assert _OLD_VERSION.findall(text) == ["0.5.0", "older agent"]
