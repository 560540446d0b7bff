"""Runs generated projects on Docker Compose and on Kybern, and reports where they differ. Needs root."""

from __future__ import annotations

import argparse
import json
import random
import shutil
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TypeVar

from kybern.errors import UserError
from lab.cluster.state import CONTAINERD, DOCKER
from lab.errors import LabError
from tests.compare.compose import known, schema
from tests.compare.compose.edits import EDITS, Story
from tests.compare.compose.generator import features, generate
from tests.compare.compose.match import Match
from tests.compare.compose.player import STEPS
from tests.compare.compose.releases import Releases
from tests.compare.compose.sequences import LENGTH, Sequence
from tests.compare.compose.sides import Side, two_sides
from tests.compare.control_planes import ROOT

_COVERAGE_SEEDS = 1000
_Typed = TypeVar("_Typed", bound=Sequence | Releases)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.compare.compose", description=__doc__)
    add = parser.add_argument
    add("--program", type=Path, help="Docker Compose (default: install it from conda-forge)")
    add("--runtime", choices=(CONTAINERD, DOCKER), default=CONTAINERD, help="of Kybern's node (default: %(default)s)")
    add("--count", type=int, default=200, help="projects (default: %(default)s)")
    add("--stories", type=int, default=20, help="projects whose data goes through edits (default: %(default)s)")
    add("--sequences", type=int, default=20, help="random sequences of verbs and edits (default: %(default)s)")
    add("--releases", type=int, default=20, help="projects that go through releases (default: %(default)s)")
    add("--seed", type=int, default=random.randrange(10**9), help="the first seed (default: a fresh one)")
    add("--feature", action="append", default=[], choices=list(features()), help="only these, in every service")
    add("--width", type=int, default=6, help="projects at once (default: %(default)s)")
    add("--patience", type=float, default=180, help="seconds to wait for containers (default: %(default)s)")
    add("--results", type=Path, metavar="FOLDER", help="write all differences of each project there, as SEED.json")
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


def impossible_keys() -> list[str]:
    """The keys with which Docker starts no container here. `privileged` needs every capability of the kernel."""
    bounds = Path("/proc/self/status").read_text().partition("CapBnd:")[2].split()[0]
    last = int(Path("/proc/sys/kernel/cap_last_cap").read_text())
    return [] if int(bounds, 16).bit_count() > last else ["privileged"]


def tell(options: argparse.Namespace, sides: tuple[Side, Side], seed: int) -> Story:
    """Compare the edits of a seed, and report them."""
    story = Story(sides, seed, options.patience)
    story.play()
    if options.results:
        options.results.mkdir(parents=True, exist_ok=True)
        result = {"steps": story.steps, **asdict(story.verdict)}
        (options.results / f"story-{seed}.json").write_text(json.dumps(result, indent=2))
    report = [f"story {seed}: {', '.join(story.steps)}", *(line[:900] for line in story.verdict.unexplained.values())]
    print("\n    ".join(report), flush=True)
    return story


def type_verbs(kind: type[_Typed], options: argparse.Namespace, sides: tuple[Side, Side], seed: int) -> _Typed:
    """Compare the verbs of a seed, and report them."""
    played, name = kind(sides, seed, options.patience), kind.__name__.lower()
    played.play()
    if options.results:
        options.results.mkdir(parents=True, exist_ok=True)
        result = {"steps": played.steps, **asdict(played.verdict)}
        (options.results / f"{name}-{seed}.json").write_text(json.dumps(result, indent=2))
    lines = [*played.steps, *played.verdict.unexplained.values()] if played.verdict.unexplained else []
    print("\n    ".join([f"{name} {seed}: {len(played.steps)} commands", *(line[:1500] for line in lines)]), flush=True)
    return played


def play(options: argparse.Namespace, sides: tuple[Side, Side], seed: int) -> Match:
    """Compare the project of a seed, and report it."""
    project, edited = (
        generate(seed, options.feature, edited=edited).without(impossible_keys()) for edited in (False, True)
    )
    match = Match(sides, project, edited, options.patience)
    match.play()
    if options.results:
        options.results.mkdir(parents=True, exist_ok=True)
        result = {"steps": match.steps, **asdict(match.verdict)}
        (options.results / f"{seed}.json").write_text(json.dumps(result, indent=2))
    report = [f"seed {seed}: {len(match.steps)} steps", *(line[:900] for line in match.verdict.unexplained.values())]
    print("\n    ".join(report), flush=True)
    return match


def main() -> int:
    options = parse()
    if options.write:
        generate(options.seed, options.feature).write(options.write)
        return 0
    try:
        program = (options.program or install_compose()).resolve()
        generated = (generate(n).document for n in range(_COVERAGE_SEEDS))
        missing = schema.uncovered(schema.schema_of(program), generated) if options.count else []
        for gap in missing:
            print(f"{gap}, and schema.py does not say why")
        # Before the threads start, which would all decode the file at once.
        known.entries()
        with two_sides(program, options.width, options.runtime) as sides, ThreadPoolExecutor(options.width) as pool:
            matches = list(pool.map(partial(play, options, sides), range(options.seed, options.seed + options.count)))
            stories = list(pool.map(partial(tell, options, sides), range(options.seed, options.seed + options.stories)))
            seeds = range(options.seed, options.seed + options.sequences)
            sequences = list(pool.map(partial(type_verbs, Sequence, options, sides), seeds))
            seeds = range(options.seed, options.seed + options.releases)
            teams = list(pool.map(partial(type_verbs, Releases, options, sides), seeds))
    except (UserError, LabError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    verdicts = [each.verdict for played in (matches, stories, sequences, teams) for each in played]
    subjects = Counter(subject for verdict in verdicts for subject in set(verdict.known.values()))
    for subject, count in subjects.most_common():
        print(f"known, in {count} projects: {subject}")
    for key in impossible_keys():
        print(f"not compared, because this machine does not allow it: {key}")
    differing = sum(bool(match.verdict.unexplained) for match in matches)
    whole = sum(len(match.steps) == len(STEPS) for match in matches)
    print(f"{len(matches)} projects, of which {whole} were compared to their end: {differing} differ")
    astray = sum(bool(story.verdict.unexplained) for story in stories)
    print(f"{len(stories)} stories of {len(EDITS)} edits each: {astray} differ")
    apart = sum(bool(sequence.verdict.unexplained) for sequence in sequences)
    print(f"{len(sequences)} sequences of {LENGTH} commands each: {apart} differ")
    behind = sum(bool(team.verdict.unexplained) for team in teams)
    print(f"{len(teams)} projects that go through releases: {behind} differ")
    return 1 if differing or astray or apart or behind or missing else 0


if __name__ == "__main__":
    sys.exit(main())
