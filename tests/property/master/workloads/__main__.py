"""The long run: plays the seeds from FIRST to LAST, and names those that fail."""

from __future__ import annotations

import argparse
import logging
import sys
from collections import Counter

from kybern.clock import run_virtual
from tests.property.master.workloads import scenario


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    options = parser.parse_args()
    logging.basicConfig(level=logging.ERROR)
    seen: Counter[str] = Counter()
    for seed in range(options.first, options.last + 1):
        try:
            seen.update(run_virtual(scenario.play(seed)), passed=1)
        except AssertionError as error:
            seen["failed"] += 1
            print(f"seed {seed}: {error}", flush=True)
    print(dict(seen))
    return int(seen["failed"] > 0)


if __name__ == "__main__":
    sys.exit(main())
