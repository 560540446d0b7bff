"""Generates shell commands that close, redirect or ignore each of their three streams, and their inputs."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Literal, get_args

Way = Literal["compose exec", "compose run", "kubectl exec", "kubectl exec over SPDY", "kubectl attach"]
WAYS: tuple[Way, ...] = get_args(Way)
# Where a command stores what it reads.
STORED = "/data/stored"

_STDIN = ("", "", "", "", "<&-", "</dev/null")
_STDOUT = ("", ">&-", ">/dev/null", ">&2")
_STDERR = ("", "2>&-", "2>/dev/null", "2>&1")
_TEE = f"tee {STORED}"
_PROGRAMS = (
    f"cat >{STORED}",
    f"cat >{STORED}",
    f"gzip | gunzip >{STORED}",
    _TEE,
    f"head -n 1 >{STORED}",
    f"head -c 70000 >{STORED}",
    "true",
    "seq 100000",
)


@dataclass(frozen=True)
class Case:
    """A script for `sh -c`, the bytes of its input, and the way by which both reach a container."""

    way: Way
    script: str
    size: int

    def input(self) -> bytes:
        """Random bytes, which begin with a short line."""
        return (b"first\n" + random.Random(self.size).randbytes(self.size))[: self.size]


def generate(seed: int, count: int, sizes: tuple[int, ...]) -> list[Case]:
    """The same cases for the same arguments. The ways take turns."""
    rng = random.Random(seed)
    ways = [WAYS[number % len(WAYS)] for number in range(count)]
    return [Case(way, _script(rng, way), rng.choice(sizes)) for way in ways]


def _script(rng: random.Random, way: Way) -> str:
    stdin, stdout, stderr = rng.choice(_STDIN), rng.choice(_STDOUT), rng.choice(_STDERR)
    # A file that is opened gets the number of a closed stream, so `tee` would write into it twice, in any order.
    program = rng.choice([each for each in _PROGRAMS if each != _TEE or stdout != ">&-"])
    # The shell cannot duplicate a stream that it has closed.
    steps = [f"exec {stderr} {stdout}" if stderr == "2>&1" else f"exec {stdout} {stderr}"]
    if way == "kubectl attach":
        # Nobody can attach to a container that has ended.
        steps.append("read -r _")
    steps += [f"exec {stdin}", *rng.choice(([], [], ["sleep 1"]))]
    # With `exec`, no shell stays behind that would hold the streams open.
    steps += rng.choice(([f"exec {program}"], [program], [program, "exit 7"]))
    return "; ".join(step for step in steps if step.strip() != "exec")
