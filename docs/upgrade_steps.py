"""Reads the upgrade notes out of the changelog, for the file that a wheel carries and `kybern cluster upgrade` reads.

A note is an indented item below its change. The comment at its end has its id and its conditions:

    - **If you have** SUBJECT, **then** ADVICE. **Otherwise** CONSEQUENCE. <!-- ID check: acme !redirect-everywhere -->

All conditions must hold, and so must the one in the comment `<!-- when: before-0.7 -->` at the top of the release's
section. A `!` negates one. Conditions after `check:` show that the note applies. Those after `ask:` only show that it
may, as for a note about the user's scripts.

Never change an id: a machine whose own file has it counts as having the change already.

This module uses only the standard library, since the build runs it (hatch_build.py).
"""

from __future__ import annotations

import json
import re
from pathlib import Path

CHANGELOG = Path(__file__).with_name("changelog.md")
_ITEM = re.compile(r"^ {4}- .*(?:\n {6}.*)*", re.MULTILINE)
_NOTE = re.compile(
    r"- \*\*If you have\*\* (?P<if>.+), \*\*then\*\* (?P<do>.+)\. \*\*Otherwise\*\* (?P<else>.+)\."
    r" <!-- (?P<id>\S+) (?P<kind>check|ask):(?P<conditions>.*) -->"
)


def notes_file(changelog: str) -> bytes:
    """Return the content of `upgrade-notes.yaml`. Clients of the release before read it too, so its form is fixed.

    Raises:
        ValueError: when a note is malformed, or its release has no condition.
    """
    tables = {}
    for release in changelog.split("\n## ")[1:]:
        notes = [_note(" ".join(item.split())) for item in _ITEM.findall(release)]
        if len(notes) != release.count("**If you have**"):
            raise ValueError("an upgrade note of the changelog is not an item that is indented by four spaces")
        if notes:
            if not (when := re.search(r"<!-- when: (\S+) -->", release)):
                raise ValueError("a release with upgrade notes needs a comment such as <!-- when: before-0.7 -->")
            tables[when[1]] = {"when": when[1], "notes": notes}
    # JSON is YAML too.
    return json.dumps(tables, indent=2, ensure_ascii=False).encode()


def _note(item: str) -> dict[str, object]:
    if not (match := _NOTE.fullmatch(item)):
        raise ValueError(f"this upgrade note of the changelog is malformed: {item}")
    return {**{key: match[key] for key in ("id", "if", "do", "else")}, match["kind"]: match["conditions"].split()}
