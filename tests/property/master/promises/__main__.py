"""The long run: plays the seeds from FIRST to LAST, and counts the broken promises. One seed prints its story."""

import argparse
import gc
import sys
import time
from collections import Counter, defaultdict

from tests.property.master.promises.histories import play


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    options = parser.parse_args()
    seeds = range(options.first, options.last + 1)
    gc.freeze()
    gc.set_threshold(50_000)
    done, broken, began = Counter[str](), defaultdict[str, list[int]](list), time.process_time()
    for seed in seeds:
        team, story = play(seed)
        done.update(team.done)
        for violation in dict.fromkeys(team.violations):
            broken[violation].append(seed)
        if len(seeds) == 1:
            print(story)
    print("succeeded:", ", ".join(f"{operation} {count}" for operation, count in sorted(done.items())))
    for violation, found in sorted(broken.items()):
        print(f"{len(found):5} {violation}; seeds", *found[:3])
    failed = {seed for found in broken.values() for seed in found}
    cost = (time.process_time() - began) / max(len(seeds), 1)
    print(f"{len(seeds)} histories of {cost:.2f} CPU seconds each; {len(failed)} failed")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
