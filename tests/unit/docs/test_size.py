"""Each subject page opens with a short task that shows an example, and ends before it lists every case."""

from __future__ import annotations

import re

import pytest

from tests.manual import ROOT

MAX_OPENING_WORDS = 500
MAX_PAGE_WORDS = 3000
_EXAMPLE = re.compile(r"^ *```[^\n]*\n(.*?)^ *```|^(?<=\n\n)((?: {4}[^\n]*\n)+)", re.DOTALL | re.MULTILINE)
_MENU = (ROOT / "mkdocs.yml").read_text().partition("\n  - Reference:")[0]
_PAGES = re.findall(r"[\w/.-]+\.md$", _MENU, re.MULTILINE)
# These begin with what to know or to have before the first command.
_BEGIN_WITHOUT_AN_EXAMPLE = ("index.md", "tutorial.md", "concepts.md")


def opening(page: str) -> str:
    """The introduction and the first section, without the comments that a reader does not see."""
    visible = re.sub(r"<!--.*?-->", "", page, flags=re.DOTALL)
    return "\n## ".join(visible.split("\n## ")[:2])


def words_in_examples(text: str) -> int:
    return sum(len((fenced + indented).split()) for fenced, indented in _EXAMPLE.findall(text))


@pytest.mark.parametrize("page", _PAGES)
def test_the_opening_task_is_short(page: str) -> None:
    assert len(opening((ROOT / "docs" / page).read_text()).split()) <= MAX_OPENING_WORDS


@pytest.mark.parametrize("page", [page for page in _PAGES if page not in _BEGIN_WITHOUT_AN_EXAMPLE])
def test_the_opening_task_shows_an_example(page: str) -> None:
    assert words_in_examples(opening((ROOT / "docs" / page).read_text())) > 0


@pytest.mark.parametrize("page", _PAGES)
def test_a_subject_page_has_at_most_3000_words(page: str) -> None:
    assert len((ROOT / "docs" / page).read_text().split()) <= MAX_PAGE_WORDS


def test_the_opening_ends_at_the_second_section() -> None:
    page = "# Title\n<!-- hidden -->\n## Task\n### Step\ntext\n## Rules\nmore\n"
    assert opening(page).split() == ["#", "Title", "##", "Task", "###", "Step", "text"]


def test_only_code_blocks_count_as_examples() -> None:
    page = "Type `this`:\n\n    one two\n    three\n\n- A list\n    goes on.\n\n```text\nfour\n\n    five\n```\n"
    assert words_in_examples(page) == 5


def test_no_subject_has_a_second_page_in_the_reference() -> None:
    menu = re.findall(r"reference/([\w-]+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
    assert set(menu) & set(_PAGES) == set()
