"""`python -m tests.tenants.growth`: checks that CPU time grows linearly with the length of tenants' text.

It compares the longest text with an eighth of it: linear work takes 8 times as long, and quadratic work 64 times.
"""

from __future__ import annotations

import argparse
import sys
import time
import timeit
from collections.abc import Callable, Iterator
from functools import partial

from kybern.clock import run_virtual
from tests.property.tenant_objects import fill_cluster
from tests.tenants.readers import LARGEST, SHAPES, readers, text_of

_FACTOR = 8
# Caches and a busy machine stay below this.
_MAX_RATIO = 24
# Shorter times are mostly noise, and stall nothing.
_MIN_SECONDS = 0.0005


def _cpu_seconds(read: Callable[[str], object], text: str, repeats: int) -> float:
    return min(timeit.repeat(partial(read, text), timer=time.process_time, repeat=repeats, number=1))


def _measure(*, cluster: bool) -> Iterator[tuple[float, float, str]]:
    """The ratio of the two times, the longer time, and what was measured."""
    cases = [(*reader, 3) for reader in readers()]
    if cluster:
        cases.append(("a cluster", LARGEST, lambda text: run_virtual(fill_cluster(text)), 1))
    for name, length, read, repeats in cases:
        for shape in SHAPES:
            if (seconds := _cpu_seconds(read, text_of(shape, length), repeats)) >= _MIN_SECONDS:
                ratio = seconds / _cpu_seconds(read, text_of(shape, length // _FACTOR), repeats)
                yield ratio, seconds, f"{name} ({shape})"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.tenants.growth", description=__doc__.splitlines()[0])
    parser.add_argument("--parsers-only", action="store_true", help="leave the simulated cluster out")
    results = sorted(_measure(cluster=not parser.parse_args().parsers_only))
    for ratio, seconds, name in results:
        print(f"{ratio:5.1f} times {seconds * 1000:8.1f} ms  {name}")
    return int(any(ratio > _MAX_RATIO for ratio, _, _ in results))


if __name__ == "__main__":
    sys.exit(main())
