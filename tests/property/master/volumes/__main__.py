"""The long run: plays the seeds from FIRST to LAST, tells the story of each that fails, and counts what took effect."""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter

from tests.property.master.volumes import mixtures, scenario

_PROGRESS_INTERVAL = 250


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    parser.add_argument("--only", choices=sorted({one.name for one in mixtures.TURNS}), help="skip the other seeds")
    options = parser.parse_args()
    seeds = [s for s in range(options.first, options.last + 1) if options.only in (None, mixtures.of_seed(s).name)]
    if not seeds:
        parser.error("there is no such seed from first to last")
    gc.freeze()
    gc.set_threshold(50_000)
    times, runs, failed, began = Counter[str](), Counter[str](), [], time.process_time()
    for done, seed in enumerate(seeds, 1):
        try:
            effects = +scenario.play(seed).effects
        except AssertionError as error:
            failed.append(seed)
            print(f"seed {seed}: {error}\n", flush=True)
        else:
            times.update(effects)
            runs.update(effects.keys())
        if done % _PROGRESS_INTERVAL == 0:
            spent = time.process_time() - began
            print(f"{done} of {len(seeds)} runs in {spent:.0f} CPU seconds, failures: {len(failed)}", flush=True)
    print(f"{'TOOK EFFECT':46}{'TIMES':>8}{'IN RUNS':>9}")
    for effect in sorted(times):
        print(f"{effect:46}{times[effect]:8}{runs[effect]:9}")
    cost = (time.process_time() - began) / len(seeds)
    print(f"{len(seeds)} runs of {cost:.2f} CPU seconds each; {len(failed)} failed", *failed)
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
