"""Runs machines/visiting.py for as long as a test does something."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

PROGRAM = Path(__file__).with_name("machines") / "visiting.py"
CLUSTER_DNS = "10.96.0.10"


@dataclass
class Visits:
    """The figures of a visitor, once it has ended."""

    requests: int = 0
    slowest: float = 0.0
    failures: list[str] = field(default_factory=list)
    # The time of day at which the last request was sent that failed, or took more than a second.
    troubled_until: float = 0.0


@contextmanager
def visited(what: str, command: Sequence[str]) -> Iterator[Visits]:
    """Enter once the command's first request is answered."""
    visits = Visits()
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as visitor:
        assert visitor.stdout is not None
        assert visitor.stdout.readline() == "answered\n", what
        try:
            yield visits
        finally:
            vars(visits).update(json.loads(visitor.communicate()[0]))
            failed = f"{len(visits.failures)} of {visits.requests} requests failed"
            print(f"{what}: {failed}, the slowest took {visits.slowest} s", *visits.failures[:1], *visits.failures[-1:])
