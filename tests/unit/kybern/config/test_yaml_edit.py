"""Changing values in a file and nothing else."""

from __future__ import annotations

from typing import Any

import pytest
import yaml

from kybern.config.yaml_edit import edit


@pytest.mark.parametrize(
    ("text", "changes", "result"),
    [
        ("# top\na: 1  # why\nb: 'x'\n", {"a": 2}, "# top\na: 2  # why\nb: 'x'\n"),
        ("a:\n    b: 1\n# on c\nc: 1", {"a": {"b": 1, "d": "no"}}, "a:\n    b: 1\n    d: 'no'\n# on c\nc: 1\n"),
        ("a:\n  b: 1\n", {"a": {"b": 1, "c": 2}, "d": 3}, "a:\n  b: 1\n  c: 2\nd: 3\n"),
        ("a:\n  - x  # old\n  - y  # stays\n", {"a": ["y", "z"]}, "a:\n  - y  # stays\n  - z\n"),
        ("a:\n- x\n- y\nb: 1\n", {"a": ["z", "x"]}, "a:\n- z\n- x\nb: 1\n"),
        ("a:\n  b: 1\nc: 1\n", {"a": {}}, "a: {}\nc: 1\n"),
        ("a: {b: 1}  # flow\nc:\n", {"a": {"b": 2}, "c": "x"}, "a: {b: 2}  # flow\nc: x\n"),
        ("a: |\n  x\n  y\nb: 1\n", {"a": "z"}, "a: z\nb: 1\n"),
        ("# top\ra: 1\r", {"b": 2}, "# top\ra: 1\rb: 2\r"),
        ("---\na: 1\n...\n", {"b": 2}, "---\na: 1\nb: 2\n...\n"),
        ('{"a": 1, "b": 2}', {"a": 3}, "{a: 3, b: 2}\n"),
    ],
)
def test_only_what_differs_is_rewritten(text: str, changes: dict[str, Any], result: str) -> None:
    old = yaml.safe_load(text)
    assert edit(text.encode(), old, old | changes).decode() == result


def test_defaults_that_the_file_leaves_out_stay_out() -> None:
    assert edit(b"a: 1\nb: 2\n", {"a": 1, "b": 2, "c": 3, "d": 4}, {"a": 1, "c": 3, "d": 5}) == b"a: 1\nd: 5\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_encoding_and_the_line_ends_stay(encoding: str) -> None:
    edited = edit("# Büro 🏢\r\na: 1\r\n".encode(encoding), {"a": 1}, {"a": 2, "b": 3})
    assert edited == "# Büro 🏢\r\na: 2\r\nb: 3\r\n".encode(encoding)
