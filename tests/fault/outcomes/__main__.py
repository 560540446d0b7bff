"""`python -m tests.fault.outcomes`: after a generated fault, all works again or a finding names what does not.

Needs root. With `--ordinary 2h`: ordinary work gives no finding. Exit code 1 on a wrong verdict or a fault that
could not be played; the last line is a summary in JSON.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import signal
import sys
import threading
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kybern.duration import parse_duration
from lab.cluster.state import CONTAINERD, DOCKER
from lab.errors import LabError
from lab.kubectl import ensure_kubectl
from tests.fault.cluster.trial import say
from tests.fault.outcomes import ordinary
from tests.fault.outcomes.prober import CommandError
from tests.fault.outcomes.trial import KINDS, Result, kind_of, play, settle
from tests.fault.outcomes.verdict import Verdict
from tests.fault.outcomes.world import StoppedError, World, new_world

_COMMAND = "python -m tests.fault.outcomes"
# A run that cannot make its labs or its faults gives up.
_MAX_ERRORS = 5


class Run:
    """Labs that take their seeds from one queue."""

    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        seeds = (seed for seed in itertools.count(options.first) if kind_of(seed) in (options.only or KINDS))
        self.seeds = deque(options.seeds or itertools.islice(seeds, options.faults))
        self.results: list[Result] = []
        self.errors: list[str] = []
        self.stop = threading.Event()

    def use_labs(self, name: str) -> None:
        """Play faults until none is left, and replace the lab whenever it does not recover."""
        while self.seeds and not self.stop.is_set() and len(self.errors) < _MAX_ERRORS:
            try:
                with new_world(name, self._options.runtime, self.stop) as world:
                    self._use(world)
            except StoppedError:
                return
            except (CommandError, LabError, OSError) as error:
                self.errors.append(str(error))
                say(f"ERROR on {name}: {error}")

    def _use(self, world: World) -> None:
        verdict, last = settle(world, changing=False)
        if verdict is not Verdict.WORKS:
            raise LabError(f"a new lab is not healthy: {last.outages or last.findings}")
        while self.seeds:
            seed = self.seeds.popleft()
            if self._options.ordinary:
                self.seeds.clear()
                for result in ordinary.work(world, seed, self._options.ordinary):
                    self._report(result)
            elif not self._report(play(world, seed)).recovered:
                return

    def _report(self, result: Result) -> Result:
        self.results.append(result)
        options = self._options
        replay = f"{_COMMAND} {result.seed} --runtime={options.runtime}"
        replay += f" --programs={options.programs}" * bool(options.programs)
        replay += f" --ordinary={options.ordinary or 0:.0f}s" * bool(options.ordinary)
        lines = [*result.lines, *["the lab is replaced"] * (not result.recovered), replay]
        say(f"{result.verdict} after {result.seconds:.0f} s: {result.fault}", *lines)
        return result


def main() -> int:
    """Parse the arguments and run; the result is the exit code."""
    parser = argparse.ArgumentParser(prog=_COMMAND, description=__doc__.splitlines()[0])
    parser.add_argument("seeds", nargs="*", type=int, help="each is one fault; default: --faults from --first on")
    parser.add_argument("--faults", type=int, default=150)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--only", action="append", choices=KINDS, help="skip the seeds of other kinds")
    parser.add_argument("--labs", type=int, default=5, help="how many run side by side, at most")
    parser.add_argument("--ordinary", type=parse_duration, metavar="TIME", help="do ordinary work on one lab instead")
    parser.add_argument("--runtime", choices=(CONTAINERD, DOCKER), default=CONTAINERD)
    parser.add_argument("--programs", type=Path, metavar="FOLDER", help="test another checkout's .venv/bin")
    options = parser.parse_args()
    if options.programs:
        os.environ["KYBERN_LAB_BIN"] = str(options.programs.absolute())
    ensure_kubectl()
    run = Run(options)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: run.stop.set())
    names = [f"o{os.getpid()}-{n}" for n in range(1 if options.ordinary else min(options.labs, len(run.seeds)))]
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(run.use_labs, names))
    wrong = sorted({result.seed for result in run.results if result.verdict.is_wrong})
    summary = {
        "verdicts": Counter(result.verdict for result in run.results),
        "wrong": wrong,
        "one_cause_several_findings": sorted(result.seed for result in run.results if result.finding_count > 1),
        "labs_replaced": sum(not result.recovered for result in run.results),
        "errors": run.errors,
    }
    print(json.dumps(summary), flush=True)
    return 1 if wrong or run.errors or run.stop.is_set() else 0


if __name__ == "__main__":
    sys.exit(main())
