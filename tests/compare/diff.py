"""Where two results differ, and which of those differences are known (differences.yaml)."""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

import msgspec
import yaml

from kybern.document import Document
from tests.compare.control.situations import SITUATIONS
from tests.compare.scenario import Result

KNOWN = Path(__file__).with_name("differences.yaml")


class Known(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """An entry of differences.yaml, which describes the fields."""

    subject: str
    kybern: str
    reason: str
    cause: Literal["deliberate", "version", "race", "open"] = "deliberate"
    lines: tuple[str, ...] = ()
    when: str = ""
    whole_step: bool = False
    diverges: bool = False


@functools.cache
def known() -> tuple[Known, ...]:
    """All entries."""
    return msgspec.convert(yaml.safe_load(KNOWN.read_text()), tuple[Known, ...])


@functools.cache
def _patterns() -> list[tuple[re.Pattern[str], Known]]:
    return [(re.compile(pattern), entry) for entry in known() for pattern in entry.lines]


@functools.lru_cache(maxsize=1 << 14)
def _matching(line: str) -> list[Known]:
    return [entry for pattern, entry in _patterns() if pattern.search(line)]


def explanation(line: str, theirs: Document | None = None) -> Known | None:
    """The entry that covers a line of `differences`. `theirs` is Kubernetes' result of that step."""
    return next((e for e in _matching(line) if not e.when or SITUATIONS[e.when](line, theirs or {})), None)


def differences(ours: Any, theirs: Any, path: str = "") -> Iterator[str]:
    """A line `PATH: OURS != THEIRS` for each difference. Values are JSON, and a missing one is `null`."""
    if ours == theirs:
        return
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for key in sorted({*ours, *theirs}):
            yield from differences(ours.get(key), theirs.get(key), f"{path}.{key}" if path else key)
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for index, (our, their) in enumerate(zip(ours, theirs, strict=True)):
            yield from differences(our, their, f"{path}[{index}]")
    else:
        yield f"{path}: {json.dumps(ours, sort_keys=True)} != {json.dumps(theirs, sort_keys=True)}"


class Verdict(msgspec.Struct):
    """How two results compare."""

    # The number of the step, from 0, and the line. A line that persists is given once.
    unexplained: list[tuple[int, str]] = []
    # The subjects of the known differences that showed.
    explained: set[str] = set()
    # Whether such a difference ended the comparison.
    diverged: bool = False


def judge(ours: Result, theirs: Result) -> Verdict:
    """Compare step by step, up to a known difference after which the two clusters go separate ways."""
    verdict, seen = Verdict(), set[str]()
    for number, (our, their) in enumerate(zip(ours, theirs, strict=False)):
        lines = {line: explanation(line, their) for line in differences(our, their) if line not in seen}
        seen.update(lines)
        verdict.explained |= {entry.subject for entry in lines.values() if entry}
        if any(entry and entry.diverges for entry in lines.values()):
            verdict.diverged = True
            break
        if any(entry and entry.whole_step for entry in lines.values()):
            # It may show in a later step again.
            seen.difference_update(lines)
        else:
            verdict.unexplained += [(number, line) for line, entry in lines.items() if not entry]
    if len(ours) != len(theirs) and not verdict.diverged:
        verdict.unexplained.insert(0, (0, f"steps: {len(ours)} != {len(theirs)}"))
    return verdict


def signature(line: str) -> str:
    """What the lines of one fault tend to share: the path without names and numbers."""
    return re.sub(r"/[^. ]*|\d+", "", line.partition(": ")[0])


# The other causes come from the comparison itself, and tell a user nothing: the reference is older, or has a race.
_HEADINGS = {
    "deliberate": ("Deliberate", "why"),
    "open": ("Not fixed", "remark"),
}


def as_markdown() -> str:
    """The known differences as the tables of docs/reference/known-differences.md."""
    parts = []
    for cause, (heading, column) in _HEADINGS.items():
        rows = [f"| {e.subject} | {e.kybern} | {e.reason} |" for e in known() if e.cause == cause]
        if rows:
            parts.append(
                "\n".join((f"### {heading}", "", f"| subject | in Kybern | {column} |", "|---|---|---|", *rows))
            )
    return "\n\n".join(parts) + "\n"
