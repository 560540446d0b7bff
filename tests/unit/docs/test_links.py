"""Relative links in the documentation lead to files and headings that exist."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.manual import ROOT
from tests.unit.docs.names import BESIDE_THE_CODE

_FENCED_BLOCK = re.compile(r"^ *```.*?^ *```", re.DOTALL | re.MULTILINE)


def anchors(page: Path) -> Iterator[str]:
    """The anchors of a page's headings, as GitHub makes them."""
    uses: Counter[str] = Counter()
    text = _FENCED_BLOCK.sub("", page.read_text(encoding="utf-8"))
    for heading in re.findall(r"^#+ (.+)$", text, re.MULTILINE):
        anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        yield f"{anchor}-{uses[anchor]}" if uses[anchor] else anchor
        uses[anchor] += 1


def broken_links(page: Path) -> Iterator[str]:
    prose = re.sub(r"`[^`]*`", "", _FENCED_BLOCK.sub("", page.read_text(encoding="utf-8")))
    for link in re.findall(r"\]\((?!https?://)([^)\s]+)\)", prose):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            yield link


def test_relative_links_and_anchors_resolve() -> None:
    pages = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *BESIDE_THE_CODE])
    assert ROOT / "docs/tutorial.md" in pages
    assert [f"{page.relative_to(ROOT)}: {link}" for page in pages for link in broken_links(page)] == []


def test_the_site_has_every_page_in_its_menu_and_no_link_that_leaves_it() -> None:
    docs = ROOT / "docs"
    menu = re.findall(r"([\w/.-]+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
    assert sorted(menu) == sorted(str(page.relative_to(docs)) for page in docs.rglob("*.md"))
    for page in docs.rglob("*.md"):
        for link in re.findall(r"\]\((\.\./[^)#]*)", page.read_text(encoding="utf-8")):
            assert (page.parent / link).resolve().is_relative_to(docs.resolve()), f"{page.name}: {link}"


def test_missing_files_and_anchors_are_found(tmp_path: Path) -> None:
    (tmp_path / "other.md").write_text("# The store's `level`\n\n```\n# comment\n```\n")
    page = tmp_path / "page.md"
    page.write_text("# Top\n[a](#top) [b](other.md#the-stores-level) [c](other.md#comment) [d](gone.md) `[e](code)`\n")
    assert list(broken_links(page)) == ["other.md#comment", "gone.md"]
