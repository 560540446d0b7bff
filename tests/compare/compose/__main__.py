"""Runs generated projects on Docker Compose and on Kybern, and reports where they differ. Needs root."""

from __future__ import annotations

import argparse
import random
import shutil
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from kybern.errors import UserError
from lab.errors import LabError
from tests.compare.compose import schema
from tests.compare.compose.generator import Generated, features, generate
from tests.compare.compose.known import Known, explanation
from tests.compare.compose.player import STEPS, Player
from tests.compare.compose.sides import Side, two_sides
from tests.compare.control_planes import ROOT
from tests.compare.diff import differences

# Longer than the probe's delays, and than Docker's wait before a restart.
_QUIET_INTERVAL = 4.0
_MAX_LOOKS = 3
_COVERAGE_SEEDS = 500


@dataclass
class Outcome:
    """How one project compares."""

    # The first line about each fact of a service.
    unexplained: dict[str, str] = field(default_factory=dict)
    known: set[str] = field(default_factory=set)
    steps: int = 0


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.compare.compose", description=__doc__)
    add = parser.add_argument
    add("--program", type=Path, help="Docker Compose (default: install it from conda-forge)")
    add("--count", type=int, default=200, help="projects (default: %(default)s)")
    add("--seed", type=int, default=random.randrange(10**9), help="the first seed (default: a fresh one)")
    add("--feature", action="append", default=[], choices=list(features()), help="only these, in every service")
    add("--width", type=int, default=6, help="projects at once (default: %(default)s)")
    add("--patience", type=float, default=30, help="seconds to wait for a container of Kybern (default: %(default)s)")
    add("--write", type=Path, metavar="FOLDER", help="only write the project of --seed there")
    return parser.parse_args()


def install_compose() -> Path:
    program = ROOT / ".kybern" / "docker-compose" / "bin" / "docker-compose"
    if not program.exists():
        if shutil.which("micromamba") is None:
            raise UserError("install micromamba, or name Docker Compose with --program")
        create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(program.parents[1]), "-c", "conda-forge"]
        subprocess.run([*create, "docker-compose"], check=True)
    return program


def play(options: argparse.Namespace, sides: tuple[Side, Side], seed: int) -> Outcome:
    """Take a project through the steps, until the two sides run different containers."""
    project, outcome = generate(seed, options.feature), Outcome()
    ours, theirs = (Player(side, project, generate(seed, options.feature, edited=True)) for side in sides)
    for step in STEPS:
        theirs.act(step)
        ours.act(step)
        if ours.failed or theirs.failed:
            said = [" ".join(player.output.split())[-400:] if player.failed else "ok" for player in (ours, theirs)]
            line = f"{step}.command.result: {said[0]} != {said[1]}"
            lines = {line: explanation(line, project)}
        else:
            theirs.settle(_QUIET_INTERVAL)
            ours.settle(options.patience, theirs.runs())
            lines = _look(step, project, ours, theirs, outcome)
        outcome.known |= {entry.subject for entry in lines.values() if entry}
        if any(entry and entry.diverges for entry in lines.values()):
            break
        for line in (line for line, entry in lines.items() if not entry):
            outcome.unexplained.setdefault(_fact(line), line)
        if ours.failed or theirs.failed or any(fact.endswith(".running") for fact in outcome.unexplained):
            break
        outcome.steps += 1
    for player in (ours, theirs):
        player.act("remove")
    report = [f"seed {seed}: {outcome.steps} steps", *(line[:900] for line in outcome.unexplained.values())]
    print("\n    ".join(report), flush=True)
    return outcome


def _look(step: str, project: Generated, ours: Player, theirs: Player, outcome: Outcome) -> dict[str, Known | None]:
    """The differences. A new one must last, since a container that has just started may not listen yet."""
    lines: dict[str, Known | None] = {}
    for _ in range(_MAX_LOOKS):
        time.sleep(_QUIET_INTERVAL)
        lines = {line: explanation(line, project) for line in differences(ours.observe(), theirs.observe(), step)}
        if all(entry or _fact(line) in outcome.unexplained for line, entry in lines.items()):
            break
    return lines


def _fact(line: str) -> str:
    return line.partition(": ")[0].partition(".")[2]


def main() -> int:
    options = parse()
    if options.write:
        generate(options.seed, options.feature).write(options.write)
        return 0
    try:
        program = (options.program or install_compose()).resolve()
        missing = schema.uncovered(schema.schema_of(program), (generate(n).document for n in range(_COVERAGE_SEEDS)))
        for key in missing:
            print(f"{key} is in the schema, but neither generated nor listed in schema.py")
        with two_sides(program) as sides, ThreadPoolExecutor(options.width) as pool:
            outcomes = list(pool.map(partial(play, options, sides), range(options.seed, options.seed + options.count)))
    except (UserError, LabError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    for subject, count in Counter(subject for outcome in outcomes for subject in outcome.known).most_common():
        print(f"known, in {count} projects: {subject}")
    differing = sum(bool(outcome.unexplained) for outcome in outcomes)
    whole = sum(outcome.steps == len(STEPS) for outcome in outcomes)
    print(f"{len(outcomes)} projects, of which {whole} were compared to their end: {differing} differ")
    return 1 if differing or missing else 0


if __name__ == "__main__":
    sys.exit(main())
