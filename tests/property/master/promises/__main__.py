"""The long run: plays the seeds from FIRST to LAST, and counts the broken promises. One seed prints its story."""

import argparse
import gc
import multiprocessing
import os
import sys
import time

from tests.property.master.promises.simulation import play
from tests.property.master.promises.tally import Tally

# A process takes so many seeds at a time.
_CHUNK = 5
_PROGRESS_INTERVAL = 500


def _play(seed):
    began = time.process_time()
    judge, _ = play(seed)
    # Searching for cycles during a history would only find what is still in use.
    gc.collect(0)
    return seed, judge.done, judge.violations, time.process_time() - began


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    parser.add_argument("--processes", type=int, default=1, help="how many play at once; 0 for one on each core")
    options = parser.parse_args()
    seeds, tally, cost = range(options.first, options.last + 1), Tally(), 0.0
    # The first history imports most of the product, and the processes inherit that.
    _, story = play(seeds[0])
    if len(seeds) == 1:
        print(story)
    gc.disable()
    gc.freeze()
    with multiprocessing.get_context("fork").Pool(options.processes or os.cpu_count(), maxtasksperchild=100) as pool:
        for seed, done, violations, seconds in pool.imap(_play, seeds, _CHUNK):
            tally.add(seed, done, violations)
            cost += seconds
            if tally.played % _PROGRESS_INTERVAL == 0:
                print(f"{tally.played} played, failed seeds:", *tally.failed or ["none"], flush=True)
    tally.print()
    print(f"{len(seeds)} histories of {cost / len(seeds):.2f} CPU seconds each; {len(tally.failed)} failed")
    return int(bool(tally.failed))


if __name__ == "__main__":
    sys.exit(main())
