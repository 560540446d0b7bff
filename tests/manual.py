"""The commands of the manual, read from its pages: what is tested is what people type.

tests/unit/deploy/test_manual.py checks that every command is named in some test's call of `typed` or `session`.
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[1]
# docs/consistency.md and docs/design are for contributors.
PAGES = ("README.md", *sorted(f"docs/{p.name}" for p in ROOT.glob("docs/*.md") if p.name != "consistency.md"))
_PROGRAM = (
    r"(?:sudo|kybern|kybern-lab|kubectl|etcdctl|grpcurl|export|eval|cd|make|vagrant|curl|pip|docker|systemctl|journalctl"
    r"|deploy/\w+\.sh)"
)
# In a list, a block is indented by three more.
_BLOCK = re.compile(rf"^(?: {{4}}| {{7}})({_PROGRAM} .*?|\w+=\".*?)(?: +# .*)?$", re.MULTILINE)


def session(page: str, heading: str = "") -> list[str]:
    """The commands in the code blocks of a page, or of one of its sections, without their comments."""
    text = (ROOT / page).read_text()
    if heading:
        assert f"# {heading}\n" in text, f"{page} has no section {heading}"
        text = text.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return _BLOCK.findall(text)


def mentioned(page: str) -> list[str]:
    """The commands in a page's sentences and tables."""
    text = re.sub(r"```.*?```", "", (ROOT / page).read_text(), flags=re.DOTALL)
    spans = (" ".join(span.split()) for span in re.findall(r"`([^`]+)`", text))
    return [span for span in spans if re.match(f"{_PROGRAM} ", span)]


def typed(command: str, **put: str) -> str:
    """A command that a page has word for word; `put` fills in its placeholders."""
    assert command in _commands(), f"no page has the command: {command}"
    for word, value in put.items():
        assert word in command, f"{command} has no {word}"
        command = command.replace(word, value)
    return command


@cache
def _commands() -> frozenset[str]:
    return frozenset(command for page in PAGES for command in (*session(page), *mentioned(page)))
