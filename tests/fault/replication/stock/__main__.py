"""PostgreSQL commits behind a site, on three emulated stock machines, through faults. This needs root.

It ends at the first violation. The machines are paused and kept, and --resume goes on with the next fault.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import statistics
import sys
from collections import Counter
from pathlib import Path

from tests.fault.backups.trial import say
from tests.fault.replication.stock import installation
from tests.fault.replication.stock.trial import LOSSES, ROUND, Outcome, Trial
from tests.fault.replication.stock.visitors import Visitors
from tests.lab.machines.hosts import ROOT
from tests.vm.clock import Clock
from tests.vm.cluster import Cluster, cut_power
from tests.vm.stock.steps import run_remaining


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.fault.replication.stock", description=__doc__)
    parser.add_argument("--faults", type=int, default=60, help="how many must have passed, also before --resume")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 31), help="default: random, and printed")
    parser.add_argument("--first", nargs="+", default=[], choices=("upgrade", *sorted(set(ROUND))), metavar="FAULT",
                        help="begin with these, instead of the upgrade that a run needs once: %(choices)s")  # fmt: skip
    parser.add_argument("--source", type=Path, default=ROOT, help="the checkout to upgrade to; default: this one")
    kept = parser.add_mutually_exclusive_group()
    kept.add_argument("--resume", action="store_true", help="go on with the machines that were kept")
    kept.add_argument("--rewind", action="store_true", help="begin again with their disks as they were installed")
    kept.add_argument("--run", metavar="SCRIPT", help="run a script beside them; `ssh m1` logs in there")
    kept.add_argument("--remove", action="store_true", help="remove them")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("this needs root")
    cluster = Cluster("replication")
    if not (options.resume or options.rewind or options.run):
        cluster.first.remove()
    elif not cluster.folder.exists():
        parser.error("no machines were kept")
    if options.remove:
        return
    # As Ctrl-C: the machines are paused.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    try:
        with cluster.running() as clock:
            if options.run:
                cluster.power_on()
                print(cluster.first.outside(options.run), end="")
            else:
                _run(cluster, clock, options)
    finally:
        print(f"The machines are kept in {cluster.folder}. Use --resume, --rewind, --run or --remove.", file=sys.stderr)


def _run(cluster: Cluster, clock: Clock, options: argparse.Namespace) -> None:
    say(f"seed {options.seed}")
    members = list(cluster.members.values())
    if options.rewind:
        _rewind(cluster)
    elif (cluster.folder / "passed").exists():
        cluster.power_on()

    def rows_are_lost_without_write_through(_: Cluster) -> None:
        # These commits are no part of the later history. The agents switch the write-through on again at the boot.
        visitors = Visitors(members, clock, Path(os.devnull))
        with visitors.visiting():
            trial = Trial(cluster, clock, visitors, options.source)
            # The machines' file systems flush their disks every few seconds, and a cut just after that loses nothing.
            lost = trial.control() or trial.control() or trial.control()
        assert lost, "no row is lost, so this rig would not notice a write that is not durable"
        say(f"{lost} of {len(visitors.commits)} acknowledged rows are lost, as they must be")

    run_remaining(cluster, cluster.folder, (*installation.STEPS, rows_are_lost_without_write_through))
    file, visitors = cluster.folder / "outcomes", Visitors(members, clock, cluster.folder / "commits")
    file.touch()
    outcomes = [Outcome(*json.loads(line)) for line in file.read_text().splitlines()]
    first = options.first or ([] if any(outcome.kind == "upgrade" for outcome in outcomes) else ["upgrade"])
    trial = Trial(cluster, clock, visitors, options.source)
    try:
        with visitors.visiting():
            trial.heal()
            trial.check()
            while (number := len(outcomes)) < options.faults:
                kinds = random.Random(f"{options.seed} {number // len(ROUND)}").sample(ROUND, len(ROUND))
                kind = first.pop(0) if first else kinds[number % len(ROUND)]
                outcomes.append(trial.fault(kind, random.Random(f"{options.seed} fault {number}")))
                say(f"fault {number + 1} has passed: {outcomes[-1]}")
                with file.open("a") as lines:
                    print(json.dumps(outcomes[-1]), file=lines)
    finally:
        print(summary(outcomes, len(visitors.commits)), flush=True)


def _rewind(cluster: Cluster) -> None:
    cut_power(*cluster.members.values())
    cluster.copy_disks(cluster.folder / installation.INSTALLED, cluster.folder)
    cluster.power_on()
    for name in ("commits", "outcomes"):
        (cluster.folder / name).unlink(missing_ok=True)


def summary(outcomes: list[Outcome], rows: int) -> str:
    """The faults that have passed, and the times without a commit after the loss of one machine."""
    counts = ", ".join(f"{count} {kind}" for kind, count in Counter(outcome.kind for outcome in outcomes).items())
    lines = [f"{len(outcomes)} faults have passed, with {rows} acknowledged rows: {counts}."]
    for whose, roles in (("the primary's", ("primary",)), ("any", ("primary", "peer", "third"))):
        if times := sorted(each.outage for each in outcomes if each.kind in LOSSES and each.role in roles):
            lines += [f"Seconds without a commit after the loss of {whose} machine: {' '.join(map(str, times))}"]
            lines += [f"  median: {statistics.median(times):.1f}"]
    return "\n".join([*lines, *(f"Typed after a {each.kind}: {line}" for each in outcomes for line in each.typed)])


if __name__ == "__main__":
    main()
