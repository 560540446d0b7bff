"""How the upgrade notes are read out of the changelog."""

from __future__ import annotations

import pytest

from cli.cluster.fleet.upgrades.upgrade_notes import Note, notes_in
from docs.upgrade_steps import notes_file

CHANGELOG = """# Changelog

## Unreleased

<!-- when: before-0.9 -->

- A change without a step.
- Doors close.
    - **If you have** a door, or a gate, **then** run `open`. Leave it
      open. **Otherwise** it closes. <!-- doors check: doors !locks -->
    - **If you have** a script, **then** edit it. **Otherwise** it fails. <!-- scripts ask: -->

## 0.8.0
"""


def test_a_note_has_its_texts_its_conditions_and_that_of_its_release() -> None:
    assert notes_in(notes_file(CHANGELOG)) == [
        Note(
            "doors",
            "a door, or a gate",
            "run `open`. Leave it open",
            "it closes",
            ("doors", "!locks"),
            when="before-0.9",
        ),
        Note("scripts", "a script", "edit it", "it fails", ask=(), when="before-0.9"),
    ]


@pytest.mark.parametrize("lost", [" <!-- scripts ask: -->", "**then** ", "<!-- when: before-0.9 -->", "    "])
def test_a_malformed_note_is_an_error_and_not_left_out(lost: str) -> None:
    with pytest.raises(ValueError, match="upgrade note"):
        notes_file(CHANGELOG.replace(lost, ""))
