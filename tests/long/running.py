"""Runs one long suite. Writes its log, and the record of its last pass, into .kybern/long/NAME."""

from __future__ import annotations

import contextlib
import enum
import os
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from kybern import atomic_file
from kybern.duration import format_age
from kybern.version import version
from lab import system
from lab.paths import kybern_home, project_root
from tests.long.suites import INPUTS, PROGRAMS, Suite

PROGRESS_INTERVAL = 30.0
_TAIL_BYTES = 8192


class Outcome(enum.StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    NOT_RUN = "not run"


@dataclass(frozen=True)
class Result:
    """What became of a suite. `detail` says how long it ran and how it ended, or why it did not run."""

    suite: Suite
    outcome: Outcome
    detail: str
    log: Path | None = None


def obstacles(suite: Suite, *, smallest: bool) -> list[str]:
    """Why a suite cannot run here, in sentences. Packages that `lab/system.py` installs are no obstacle."""
    reasons = ["It needs root."] if suite.root and os.geteuid() != 0 else []
    for program in suite.programs:
        if shutil.which(program, path=_path()) is None:
            reasons.append(f"The program {program} is missing: install {PROGRAMS[program]}.")
    for variable in suite.inputs(smallest=smallest):
        folder = os.environ.get(variable)
        if not folder or not (project_root() / folder).is_dir():
            reasons.append(f"{variable} must name {INPUTS[variable]}.")
    return reasons


def run(suite: Suite, *, smallest: bool) -> Result:
    """Install the packages that a suite needs, and run the suite to its end."""
    if reasons := obstacles(suite, smallest=smallest):
        return Result(suite, Outcome.NOT_RUN, " ".join(reasons))
    if suite.purposes and system.main(list(suite.purposes)) != 0:
        return Result(suite, Outcome.NOT_RUN, f"`python3 lab/system.py {' '.join(suite.purposes)}` failed.")
    size = suite.size(smallest=smallest)
    record = _record(suite, size)
    record.parent.mkdir(parents=True, exist_ok=True)
    started_at = datetime.now(UTC)
    # The version is read first, since the checkout may move on during a run of hours.
    passed = f"{started_at:%Y-%m-%d %H:%M} UTC, version {version()}\n"
    log = record.with_name(f"{started_at:%Y%m%d-%H%M%S}-{size}.log")
    code, seconds = _execute(suite.command(smallest=smallest), log)
    if code != 0:
        return Result(suite, Outcome.FAILED, f"It ended with code {code} after {format_age(seconds)}.", log)
    atomic_file.write(record, passed.encode(), mode=0o644)
    return Result(suite, Outcome.PASSED, f"It took {format_age(seconds)}.", log)


def last_passed(suite: Suite, size: str) -> str:
    """When a suite last passed at this size and with which version, or `never`."""
    record = _record(suite, size)
    return record.read_text().strip() if record.exists() else "never"


def tail(log: Path, count: int) -> list[str]:
    """The last lines of a log that are not blank."""
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - _TAIL_BYTES))
        return [line for line in file.read().decode(errors="replace").splitlines() if line.strip()][-count:]


def _execute(command: str, log: Path) -> tuple[int, float]:
    """Run a command, and show its latest line now and then. Returns its exit code and its time in seconds."""
    print(f"    $ {command}\n    log: {log}", flush=True)
    began = time.monotonic()
    with log.open("ab") as output:
        process = subprocess.Popen(
            ["bash", "-c", command],
            cwd=project_root(),
            env={**os.environ, "PATH": _path(), "PYTHONUNBUFFERED": "1"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            # In a session of its own, the suite gets one interrupt only. A second would cut its cleanup short.
            start_new_session=True,
        )
    try:
        while True:
            with contextlib.suppress(subprocess.TimeoutExpired):
                return process.wait(PROGRESS_INTERVAL), time.monotonic() - began
            print(f"    {format_age(time.monotonic() - began)}: {''.join(tail(log, 1))[:100]}", flush=True)
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
            print(f"    Waiting for the suite (process {process.pid}) to clean up.", flush=True)
            process.wait()


def _record(suite: Suite, size: str) -> Path:
    return kybern_home() / "long" / suite.name / f"passed-{size}"


def _path() -> str:
    return os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
