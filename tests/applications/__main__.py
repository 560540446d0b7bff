"""Takes real applications through a life on Kybern, and reports lost writes that Docker Compose keeps. Needs root."""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import sys
from pathlib import Path

from kybern.errors import UserError
from lab.cluster.state import CONTAINERD, DOCKER
from lab.errors import LabError
from lab.paths import kybern_home
from lab.progress import require_root
from tests.applications.catalog import APPLICATIONS, Application
from tests.applications.sites import CommandError, cluster, docker_host
from tests.applications.story import Story
from tests.applications.verdict import Outcome, faults
from tests.compare.compose.__main__ import install_compose

_ORACLE = "compose"


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.applications", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help=f"{', '.join(APPLICATIONS)} (default: all)")
    add("--runtime", choices=(CONTAINERD, DOCKER), default=CONTAINERD, help="the node's (default: %(default)s)")
    add("--program", type=Path, help="Docker Compose (default: install it from conda-forge)")
    add("--only-compose", action="store_true", help="play the steps on Docker Compose alone")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in APPLICATIONS]:
        parser.error(f"there is no application {unknown[0]}; choose from {', '.join(APPLICATIONS)}")
    return options


def play(application: Application, compose: Path, side: str) -> list[Outcome]:
    """Play the story on new hosts, until a step fails. `side` is a runtime of Kybern, or the oracle."""
    log = kybern_home() / "applications" / f"{application.name}-{side}.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    print(f"{application.name} on {side}; the transcript is {log}", flush=True)
    outcomes = []
    with (
        log.open("w") as transcript,
        docker_host(application.name, compose, transcript) as home,
        contextlib.nullcontext(home) if side == _ORACLE else cluster(home, side) as target,
        Story(application, home).running() as story,
    ):
        for step in story.steps(target):
            outcomes.append(outcome := step())
            print(f"    {outcome}", flush=True)
            if outcome.error:
                break
    return outcomes


def compare(application: Application, compose: Path, side: str) -> list[Outcome]:
    """The faults. The oracle can only excuse a loss, so it plays only if there is one."""
    try:
        outcomes = play(application, compose, side)
        has_losses = any(outcome.problems and not outcome.error for outcome in outcomes)
        return faults(outcomes, play(application, compose, _ORACLE) if has_losses and side != _ORACLE else outcomes)
    except (CommandError, AssertionError) as error:
        return [Outcome("install under Compose", error=str(error))]


def main() -> int:
    options = parse()
    # So that the labs are taken down.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    names, side = options.names or list(APPLICATIONS), _ORACLE if options.only_compose else options.runtime
    try:
        require_root("this suite", os.geteuid())
        compose = (options.program or install_compose()).resolve()
        report = [f"{name}: {fault}" for name in names for fault in compare(APPLICATIONS[name], compose, side)]
    except (UserError, LabError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    print(*report, f"faults of {', '.join(names)} on {side}: {len(report)}", sep="\n")
    return 1 if report else 0


if __name__ == "__main__":
    sys.exit(main())
