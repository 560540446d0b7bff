"""Prints the mutants that no quick test notices, and the mutation score of each area."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.mutants.areas import AREAS
from tests.mutants.sample import mutate
from tests.mutants.sandbox import confined

HERE = Path(__file__).parent
PYTEST = (
    "-m pytest -p tests.mutants.plugin -p no:terminal -p no:cacheprovider -p no:faulthandler -p no:cov "
    "-o addopts= --hypothesis-profile=ci --assert=plain --basetemp=/tmp/pytest -m 'not slow'"
)
ENVIRONMENT = {"PYTHONHASHSEED": "1", "HYPOTHESIS_STORAGE_DIRECTORY": "/tmp/hypothesis"}


def measure(name: str, size: int, seed: int) -> str:
    """Print an area's survivors; returns the line with its score."""
    area, verdicts = AREAS[name], Counter[str]()
    with tempfile.TemporaryDirectory(prefix="kybern-mutants-") as folder:
        tree = Path(folder) / "tree"
        shutil.copytree(HERE.parents[1], tree, ignore=shutil.ignore_patterns(".*"))
        shutil.copy(HERE / "mutmut.cfg", tree / "setup.cfg")
        with contextlib.chdir(tree):
            sample, total = mutate(area, size, seed)
        mutants = {mutant.name: mutant for mutant in sample}
        (tree / "mutants.json").write_text(json.dumps(list(mutants)))
        command = [*confined(tree), sys.executable, *shlex.split(PYTEST), *(f"tests/{path}" for path in area.tests)]
        command += (f"--deselect=tests/{test}" for test in area.without)
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | ENVIRONMENT) as process:
            for mutant, verdict in map(json.loads, process.stdout or ()):
                verdicts[verdict] += 1
                if verdict != "killed":
                    print(f"{verdict:9} {mutants[mutant].place}: {mutants[mutant].change}", flush=True)
    if verdicts.total() != len(mutants):
        sys.exit(f"{name}: pytest ended with {process.returncode} after {verdicts.total()} of {len(mutants)} mutants")
    killed = verdicts["killed"] + verdicts["timeout"]
    return (
        f"{name}: {killed / len(mutants):.0%}, {killed} of {len(mutants)} killed ({verdicts['timeout']} by timeout); "
        f"{total} mutants in all, seed {seed}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("areas", nargs="*", metavar="AREA", help=f"{', '.join(AREAS)} (default: all)")
    parser.add_argument("--sample", type=int, help="the most mutants to try in each area (default: 25 to 120)")
    parser.add_argument("--seed", type=int, default=1, help="chooses the sample (default: 1)")
    options = parser.parse_args()
    if unknown := set(options.areas) - AREAS.keys():
        parser.error(f"there is no area {min(unknown)}; choose from {', '.join(AREAS)}")
    if options.sample is not None and options.sample < 1:
        parser.error("--sample must be at least 1")
    if shutil.which("bwrap") is None:
        parser.error("mutated code runs only in a sandbox: install bubblewrap")
    for name in options.areas or AREAS:
        print(measure(name, options.sample or AREAS[name].sample, options.seed), flush=True)


if __name__ == "__main__":
    main()
