"""Runs tiers or parts of the tests: `python -m tests.tiers quick`."""

from __future__ import annotations

import argparse
import os
import signal
import sys
import tempfile
import time
from dataclasses import replace

from lab.environment import proxy_exceptions
from lab.host.network import netns_mount_removed
from lab.paths import kybern_home
from lab.system import ADMIN_PATH
from tests.needs import obstacle
from tests.tiers.parts import PARTS, TIERS
from tests.tiers.report import clock, succeeded, summary
from tests.tiers.running import Run


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.tiers", description=__doc__)
    parser.add_argument("names", nargs="+", choices=[*TIERS, *PARTS], metavar="TIER|PART", help="%(choices)s")
    parser.add_argument("--jobs", type=int, default=4, help="how many parts run at a time")
    parser.add_argument("--only", metavar="TEST", help="run this test alone, in the surroundings of the named part")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    parts = {part.name: part for name in options.names for part in TIERS.get(name) or [PARTS[name]]}
    if options.only:
        if len(parts) != 1 or not all(part.is_pytest for part in parts.values()):
            parser.error("--only takes one part that runs pytest")
        parts = {name: replace(part, command=("pytest", options.only)) for name, part in parts.items()}
    in_ci = os.environ.get("CI", "").lower() not in ("", "0", "false")

    if os.statvfs(tempfile.gettempdir()).f_flag & getattr(os, "ST_NOEXEC", 0):
        sys.exit(
            f"Tests run programs in {tempfile.gettempdir()}, which is mounted noexec. Set TMPDIR to another folder."
        )
    os.environ.update(proxy_exceptions(os.environ))
    os.environ["PATH"] = os.environ.get("PATH", os.defpath) + os.pathsep + ADMIN_PATH

    # Each run has a folder of its own, so that repeating a failure does not overwrite its logs.
    folder = kybern_home() / "results" / f"{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
    try:
        folder.mkdir(parents=True)
    except PermissionError as error:
        sys.exit(f'{error}. If root has used this checkout, run `sudo chown -R "$USER" .` in it.')
    run = Run(list(parts.values()), options.jobs, folder)
    run.say(f"running {options.jobs} at a time: {', '.join(parts)}")
    for need in sorted({need for part in parts.values() for need in part.needs}):
        if reason := obstacle(need):
            affected = ", ".join(part.name for part in parts.values() if need in part.needs)
            run.say(f"tests in {affected} will not run, because {reason}")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # Under nohup, SIGHUP is ignored and must stay so.
        if number == signal.SIGINT or signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: run.interrupt())
    with netns_mount_removed():
        run.run()
    finished = f"finished, with {clock(sum(report.cpu_time for report in run.reports))} of CPU time\n"
    run.say("interrupted: the results are incomplete\n" if run.interrupted else finished)
    text = summary(run.reports, in_ci=in_ci)
    (folder / "summary.txt").write_text(text + "\n")
    print(text)
    return 0 if succeeded(run.reports, in_ci=in_ci) and not run.interrupted else 1


if __name__ == "__main__":
    sys.exit(main())
