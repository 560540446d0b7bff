"""What a pytest process tells the runner, as lines of JSON in a file."""

from __future__ import annotations

from typing import Literal

import msgspec


class Collected(msgspec.Struct, tag=True):
    """The number of tests that the process will run."""

    count: int


class Result(msgspec.Struct, tag=True):
    """The outcome of a test. `detail` is the report of a failure, or the reason why the test did not run."""

    test: str
    outcome: Literal["passed", "failed", "not run"]
    detail: str = ""


def decode(lines: bytes) -> list[Collected | Result]:
    """The events in whole lines."""
    return msgspec.json.Decoder(Collected | Result).decode_lines(lines)
