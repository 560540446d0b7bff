"""Runs the long suites, one at a time. The exit code is 0 only if every chosen suite ran and passed."""

from __future__ import annotations

import argparse
import os
import shlex
import signal
import sys
from collections.abc import Sequence

from tests.long import running
from tests.long.running import Outcome, Result
from tests.long.suites import SUITES, Suite

_FAILURE_LINES = 20


def describe(suite: Suite, *, smallest: bool) -> str:
    """A suite's entry in the list."""
    lines = [f"{suite.name}: {suite.covers}"]
    for size, command in (("full", suite.full), ("smallest", suite.smallest)):
        if command:
            lines += [f"{size}: {command}", f"    last passed: {running.last_passed(suite, size)}"]
    needs = ["root"] if suite.root else []
    if suite.purposes:
        needs.append(f"the packages of `lab/system.py {' '.join(suite.purposes)}`")
    needs += [*suite.programs, *suite.inputs(smallest=smallest)]
    lines.append(f"needs: {', '.join(needs) or 'nothing'}")
    if reasons := running.obstacles(suite, smallest=smallest):
        lines.append(f"cannot run here: {' '.join(reasons)}")
    return "\n    ".join(lines)


def run_all(suites: Sequence[Suite], *, smallest: bool) -> list[Result]:
    """Run suites and show each result at once. After an interrupt, the remaining suites count as not run."""
    results: list[Result] = []
    try:
        for number, suite in enumerate(suites, 1):
            print(f"[{number}/{len(suites)}] {suite.name}: {suite.covers}", flush=True)
            result = running.run(suite, smallest=smallest)
            results.append(result)
            if result.outcome is Outcome.FAILED and result.log:
                for line in running.tail(result.log, _FAILURE_LINES):
                    print(f"    | {line}")
            print(f"    {result.outcome}: {result.detail}", flush=True)
    except KeyboardInterrupt:
        results += [Result(suite, Outcome.NOT_RUN, "The run was interrupted.") for suite in suites[len(results) :]]
    return results


def summary(results: Sequence[Result], *, smallest: bool) -> str:
    """The suites that did not pass, the command that repeats each failure, and the total."""
    lines = []
    for result in results:
        if result.outcome is not Outcome.PASSED:
            lines.append(f"{result.outcome.upper()} {result.suite.name}: {result.detail}")
        if result.outcome is Outcome.FAILED:
            lines += [f"    log: {result.log}", f"    repeat: {_repeat(result.suite, smallest=smallest)}"]
    outcomes = [result.outcome for result in results]
    return "\n".join([*lines, ", ".join(f"{outcomes.count(outcome)} {outcome}" for outcome in Outcome)])


def _repeat(suite: Suite, *, smallest: bool) -> str:
    inputs = [f"{name}={shlex.quote(os.environ[name])}" for name in suite.inputs(smallest=smallest)]
    flags = ["--smallest"] if smallest else []
    return " ".join([*inputs, ".venv/bin/python -m tests.long", *flags, suite.name])


def main(arguments: Sequence[str], suites: Sequence[Suite] = SUITES) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.long", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="the suites to run (default: all)")
    parser.add_argument("--list", action="store_true", help="show the suites, their needs and when each last passed")
    parser.add_argument("--smallest", action="store_true", help="run each suite at its smallest size")
    options = parser.parse_intermixed_args(arguments)
    by_name = {suite.name: suite for suite in suites}
    if unknown := set(options.names) - by_name.keys():
        parser.error(f"there is no suite {min(unknown)}; choose from {', '.join(by_name)}")
    chosen = [by_name[name] for name in dict.fromkeys(options.names or by_name)]
    if options.list:
        print("\n\n".join(describe(suite, smallest=options.smallest) for suite in chosen))
        return 0
    results = run_all(chosen, smallest=options.smallest)
    print(f"\n{summary(results, smallest=options.smallest)}")
    return 0 if all(result.outcome is Outcome.PASSED for result in results) else 1


if __name__ == "__main__":
    # A cancelled job must take its lab down too. SIGINT is named because a shell's background jobs ignore it.
    for ending in (signal.SIGINT, signal.SIGTERM):
        signal.signal(ending, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
