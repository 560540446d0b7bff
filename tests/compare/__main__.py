"""`make compare`: plays scenarios on Kybern's control plane and on Kubernetes', and reports where they differ."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import random
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from kybern.errors import UserError
from tests.compare import control_planes, runner, scenario
from tests.compare.control import sides
from tests.compare.control.generators import AREAS, api, generate
from tests.compare.diff import judge
from tests.compare.runner import Outcome
from tests.compare.scenario import Record, Result, Scenario

HAND_WRITTEN = Path(__file__).parent / "control" / "scenarios"
RECORDING = Path(__file__).parent / "control" / "recorded.jsonl.xz"


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.compare", description=__doc__)
    add = parser.add_argument
    add("files", nargs="*", type=Path, help="hand-written scenarios to play instead of generated ones")
    add("--kubernetes", type=Path, metavar="FOLDER", help="of the programs (default: install them from conda-forge)")
    add("--count", type=int, help="generated scenarios (default: 200, with the hand-written ones)")
    add("--seed", type=int, default=random.randrange(10**9), help="the first seed (default: a fresh one)")
    add("--area", action="append", choices=list(AREAS), help="only these areas")
    add("--sweep", nargs="*", metavar="KIND", help="vary every field of these kinds, or of all")
    add("--kybern", type=Path, metavar="TREE", help="run this tree's daemons on real time")
    add("--width", type=int, default=40, help="scenarios that play at once (default: %(default)s)")
    add("--batch", type=int, default=100, help="scenarios between two lines of progress (default: %(default)s)")
    add("--retries", type=int, default=3, help="for scenarios that differ (default: %(default)s)")
    add("--shrink", type=int, default=5, metavar="ROUNDS", help="default: %(default)s")
    add(
        "--record",
        type=Path,
        metavar="FILE",
        help="save the scenarios with Kubernetes' results; of a replay, those that agree",
    )
    add("--replay", type=Path, metavar="FILE", help="compare with a recording; starts no Kubernetes")
    add("--alone", action="store_true", help="only play on Kybern, in this process: for measuring coverage")
    return parser.parse_args()


def chosen(options: argparse.Namespace) -> list[Scenario]:
    if options.sweep is not None:
        return list(api.sweep(options.sweep))
    files = options.files or ([] if options.area else sorted(HAND_WRITTEN.glob("*.yaml")))
    count = options.count if options.count is not None else 0 if options.files else 200
    if count:
        print(f"seeds {options.seed} to {options.seed + count - 1}", flush=True)
    generated = [generate(options.seed + number, options.area) for number in range(count)]
    return [*(one for path in files for one in scenario.read(path)), *generated]


def replay(records: Sequence[Record]) -> list[Outcome]:
    """Play recorded scenarios on Kybern alone."""
    return _judged(records, sides.on_virtual_time([record.scenario for record in records]))


async def replay_on_daemons(records: Sequence[Record], tree: Path, folder: Path, width: int) -> list[Outcome]:
    """The same with the daemons of a source tree."""
    async with sides.kybern_daemons(tree, folder, width) as ours:
        results = await ours([r.scenario for r in records], [r.result for r in records], False)
    return _judged(records, results)


def _judged(records: Sequence[Record], results: Sequence[Result]) -> list[Outcome]:
    pairs = zip(records, results, strict=True)
    return [Outcome(record.scenario, ours, record.result, judge(ours, record.result)) for record, ours in pairs]


def _epoch(record: Record) -> int:
    return record.scenario.epoch


async def compare(options: argparse.Namespace, tools: Path, folder: Path) -> bool:
    scenarios = chosen(options)
    async with contextlib.AsyncExitStack() as stack:
        ours = await stack.enter_async_context(
            sides.kybern_daemons(options.kybern, folder / "kybern", options.width)
            if options.kybern
            else sides.virtual_kybern()
        )
        theirs = await stack.enter_async_context(sides.kubernetes(tools, folder / "kubernetes", options.width))
        latest: dict[str, Outcome] = {}

        def played(some: Sequence[Outcome]) -> None:
            latest.update({outcome.scenario.name: outcome for outcome in some})
            for outcome in (outcome for outcome in some if outcome.fault):
                number, line = outcome.verdict.unexplained[0]
                print(f"    try {outcome.tries} of {outcome.scenario.name}, step {number}: {line[:200]}")
            print(f"... {len(latest)} played, {sum(bool(o.fault) for o in latest.values())} differ", flush=True)

        try:
            outcomes = await runner.compare(scenarios, ours, theirs, options.retries, options.batch, played)
        finally:
            if options.record:
                scenario.save(options.record, sorted((o.record for o in latest.values()), key=_epoch), 1)
        shrunk = await runner.shrink(outcomes, ours, theirs, options.shrink) if options.shrink else []
        return runner.report(outcomes, shrunk)


def main() -> int:
    options = parse()
    gc.set_threshold(200_000)
    if options.alone:
        epoch = int(time.time())
        sides.on_virtual_time([replace(one, epoch=epoch) for one in chosen(options)])
        return 0
    try:
        tools = None if options.replay else control_planes.programs(options.kubernetes)
        if tools or options.kybern:
            control_planes.isolate()
        with tempfile.TemporaryDirectory(prefix="kybern-compare-") as folder:
            if tools:
                return 0 if asyncio.run(compare(options, tools, Path(folder))) else 1
            records = scenario.load(options.replay)
            records = [r for r in records if not options.area or r.scenario.name.partition("-")[0] in options.area]
            if options.kybern:
                outcomes = asyncio.run(replay_on_daemons(records, options.kybern, Path(folder), options.width))
            else:
                outcomes = replay(records)
            if options.record:
                scenario.save(options.record, (outcome.record for outcome in outcomes if not outcome.fault))
            return 0 if runner.report(outcomes) else 1
    except UserError as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
