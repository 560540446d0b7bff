"""Builds Kubernetes' end-to-end suite, runs it against a lab of its own, and writes the table of results."""

from __future__ import annotations

import argparse
import fcntl
import os
import platform
import re
import secrets
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from kybern.errors import UserError
from lab.cluster import lifecycle
from lab.cluster.state import DOCKER, KNOWN_RUNTIMES
from lab.errors import LabError
from lab.host import names
from lab.paths import kybern_home
from lab.progress import Progress, require_root
from tests.e2e import images, results, selection
from tests.e2e.suite import Suite


def _pattern(text: str) -> str:
    try:
        return re.compile(text).pattern
    except re.error as error:
        raise argparse.ArgumentTypeError(f"not a regular expression: {error}") from None


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.e2e", description=__doc__)
    add = parser.add_argument
    add("--runtime", choices=KNOWN_RUNTIMES, default=DOCKER)
    add("--suite", choices=selection.SUITES, default="conformance")
    add("--focus", type=_pattern, default="", help="run the tests that match this regular expression, not a suite")
    add("--skip", type=_pattern, default="", help="leave out the tests that match this one")
    add("--excluded", action="store_true", help="run the excluded tests too, except those marked unsafe")
    add("--parallel", type=int, default=6, help="tests at a time (default: 6)")
    add("--minutes", type=int, default=180, help="time limit of each pass (default: 180)")
    add("--no-rerun", action="store_true", help="do not run failed tests again, alone")
    add("--build-dir", type=Path, default=kybern_home() / "e2e", help="where the suite is built, or has been")
    add("--build-only", action="store_true", help="build the suite, and run no test")
    add("--results", type=Path, help="folder for the table and the logs (default: in .kybern/results)")
    return parser


def _build(home: Path) -> None:
    system = platform.freedesktop_os_release()
    can_build = (system.get("ID"), system.get("VERSION_ID"), platform.machine()) == ("debian", "12", "x86_64")
    # build.sh makes this program last. The finished suite runs on any system.
    if not can_build and not (home / "bin/pause").exists():
        raise LabError("the suite is built from the packages of Debian 12 for x86-64, so it needs such a system")
    home.mkdir(parents=True, exist_ok=True)
    with (home / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if subprocess.run(["bash", Path(__file__).with_name("build.sh"), home], check=False).returncode:
            raise LabError("the suite could not be built")
        images.build(home)


def _test(suite: Suite, options: argparse.Namespace, progress: Progress) -> dict[str, str]:
    focus = options.focus or selection.SUITES[options.suite]
    excluded = selection.exclusions(options.runtime, unsafe_only=options.excluded)
    selected = selection.select(suite.names(), focus, options.skip, excluded)
    outcomes = {name: results.EXCLUDED if exclusion else results.NOT_RUN for name, exclusion in selected.items()}

    def run(title: str, tests: list[str], parallel: int, passed: str = results.PASSED) -> None:
        for number, batch in enumerate(selection.batches(tests), 1):
            with progress.step(f"{len(batch)} tests, {parallel} at a time ({suite.out / title}-{number}.log)"):
                log = suite.run(f"{title}-{number}", batch, parallel=parallel, minutes=options.minutes)
            for name, outcome in results.outcomes(log, batch).items():
                if outcome == results.PASSED or outcomes[name] != results.FAILED:
                    outcomes[name] = passed if outcome == results.PASSED else outcome
        (suite.out / "results.tsv").write_text(results.table(outcomes, selected))

    tests = [name for name, exclusion in selected.items() if exclusion is None]
    run("parallel", [name for name in tests if selection.SERIAL not in name], options.parallel)
    run("serial", [name for name in tests if selection.SERIAL in name], 1)
    if not options.no_rerun:
        run("rerun", [name for name in tests if outcomes[name] == results.FAILED], 1, results.PASSED_ALONE)
    return outcomes


def main(words: list[str]) -> int:
    """The command; 1 when a test has failed."""
    options, progress = _parser().parse_args(words), Progress()
    require_root("running the suite", os.geteuid())
    title = f"e2e-{'focus' if options.focus else options.suite}-{options.runtime}"
    home, out = options.build_dir.resolve(), (options.results or kybern_home() / "results" / title).resolve()
    with progress.step(f"the suite and its images, in {home}"):
        _build(home)
    if options.build_only:
        return 0
    out.mkdir(parents=True, exist_ok=True)
    lab_names = names.check(f"e2e-{secrets.token_hex(2)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        lab = lifecycle.up(lab_names, 1, 2, progress, runtime=options.runtime)
        # On a host, only the lab's folder is sure to be the machine's.
        suite = Suite(lab, home, lab.folder / "e2e")
        suite.out.mkdir()
        try:
            suite.prepare()
            outcomes = _test(suite, options, progress)
        finally:
            for file in filter(Path.is_file, suite.out.iterdir()):
                shutil.copy(file, out)
            for host in lab.hosts:
                shutil.copytree(lab.log(host, "any").parent, out / host, dirs_exist_ok=True)
    finally:
        lifecycle.down(lab_names, progress)
    for name, outcome in outcomes.items():
        if outcome in (results.FAILED, results.PASSED_ALONE):
            print(f"{outcome}: {name}")
    print(f"{results.summary(outcomes) or 'no test matches'}: {out / 'results.tsv'}")
    return 0 if results.succeeded(outcomes) else 1


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except UserError as refusal:
        sys.exit(f"error: {refusal}")
    except KeyboardInterrupt:
        sys.exit(130)
