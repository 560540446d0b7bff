"""Builds Kubernetes' end-to-end suite, runs it against a lab of its own, and writes the table of results.

The suite `conformance` goes on with our versions of the newer conformance tests. `newer` runs only those, and builds
nothing.
"""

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
from collections import Counter
from pathlib import Path

from kybern.errors import UserError
from lab.cluster import lifecycle
from lab.cluster.state import DOCKER, KNOWN_RUNTIMES
from lab.errors import LabError
from lab.host import names
from lab.paths import kybern_home
from lab.progress import Progress, require_root
from tests.behaviours import table
from tests.e2e import images, results, selection
from tests.e2e.suite import Suite

_CONFORMANCE, _NEWER = "conformance", "newer"


def _pattern(text: str) -> str:
    try:
        return re.compile(text).pattern
    except re.error as error:
        raise argparse.ArgumentTypeError(f"not a regular expression: {error}") from None


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.e2e", description=__doc__)
    add = parser.add_argument
    add("--runtime", choices=KNOWN_RUNTIMES, default=DOCKER)
    add("--suite", choices=[*selection.SUITES, _NEWER], default=_CONFORMANCE)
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


def _run_newer(runtime: str, out: Path) -> bool:
    """Run our own tests of the list; whether each of its lines that has such tests is shown."""
    lines, report = [behaviour for behaviour in table.listed() if behaviour.ours], out / "newer.xml"
    others = {table.node_id(test) for line in lines for test in line.ours if not test.startswith(table.ON_NODES)}
    command = [sys.executable, "-m", "pytest", "-q", f"--junitxml={report}", f"tests/{table.ON_NODES}", *sorted(others)]
    report.unlink(missing_ok=True)
    environment = {**os.environ, "KYBERN_TEST_RUNTIMES": runtime}
    status = subprocess.run(command, cwd=Path(__file__).parents[2], env=environment, check=False).returncode
    passed = table.results([report] if report.exists() else [])
    verdicts = [(table.verdict(line, passed), line.text) for line in lines]
    for verdict, text in verdicts:
        if verdict != "shown":
            print(f"{verdict}: {text}")
    counts = Counter(verdict for verdict, _ in verdicts)
    print(f"newer tests: {', '.join(f'{count} {verdict}' for verdict, count in counts.most_common())}: {report}")
    return status == 0 and set(counts) == {"shown"}


def _run_upstream(options: argparse.Namespace, out: Path) -> bool:
    """Run upstream's tests; whether they have passed."""
    home, progress = options.build_dir.resolve(), Progress()
    with progress.step(f"the suite and its images, in {home}"):
        _build(home)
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
    return results.succeeded(outcomes)


def main(words: list[str]) -> int:
    """The command; 1 when a test has failed."""
    options = _parser().parse_args(words)
    require_root("running the suite", os.geteuid())
    if options.build_only:
        _build(options.build_dir.resolve())
        return 0
    chosen = "focus" if options.focus else options.suite
    out = (options.results or kybern_home() / "results" / f"e2e-{chosen}-{options.runtime}").resolve()
    out.mkdir(parents=True, exist_ok=True)
    passed = [] if chosen == _NEWER else [_run_upstream(options, out)]
    if chosen in (_CONFORMANCE, _NEWER):
        passed.append(_run_newer(options.runtime, out))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except UserError as refusal:
        sys.exit(f"error: {refusal}")
    except KeyboardInterrupt:
        sys.exit(130)
