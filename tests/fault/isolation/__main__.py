"""`python -m tests.fault.isolation --seed S --objects N`: one tenant's extreme objects must not stop another tenant.

Exit code 1 if a change of the other tenant is blocked, a request gets a server error, a daemon ends, or an event loop
stalls for more than 250 ms of CPU.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import random
import re
import signal
import sys
import time
from itertools import takewhile

from tests.fault.isolation import extremes
from tests.fault.isolation.run import own_lab, run


def main() -> int:
    """Parse the arguments and run; the result is the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.fault.isolation", description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, default=None, help="default: random, and printed")
    parser.add_argument("--objects", type=int, default=200)
    parser.add_argument("--seconds", type=float, default=math.inf, help="begin no other object after so many seconds")
    parser.add_argument("--first", type=int, default=0, help="the number of the first object, to repeat part of a run")
    parser.add_argument("--match", default="", help="only objects whose description matches this regular expression")
    parser.add_argument("--lab", default="", help="the name of a running lab; default: a new one")
    options = parser.parse_args()
    seed = random.randrange(1 << 31) if options.seed is None else options.seed
    print(f"seed {seed}", flush=True)
    numbers = range(options.first, options.first + options.objects)
    cases = (extremes.case(seed, number) for number in numbers)
    chosen = [case for case in cases if re.search(options.match, str(case))]
    # As Ctrl-C: the lab is taken down.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    with contextlib.nullcontext(options.lab) if options.lab else own_lab() as name:
        end = time.monotonic() + options.seconds
        report = run(name, takewhile(lambda _: time.monotonic() < end, chosen), lambda line: print(line, flush=True))
    print(report)
    return 1 if report.failures or report.long_stalls() else 0


if __name__ == "__main__":
    sys.exit(main())
