"""Runs parts side by side, each as a process, and prints their progress and failures as they happen."""

from __future__ import annotations

import contextlib
import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from lab.cluster.filesystem import machine_mounts
from tests.tiers.events import Collected, Result, decode
from tests.tiers.loopback import loopback_only
from tests.tiers.parts import ROOT, Part
from tests.tiers.report import PartReport, clock, progress, totals

POLL_INTERVAL = 0.2
PROGRESS_INTERVAL = 20.0
# How much of a failure is printed. The part's log has the rest.
MAX_LINES = 60
MAX_LINE_LENGTH = 1000


def _cpu_time_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Job:
    """The process of a part."""

    def __init__(self, part: Part, folder: Path) -> None:
        self.report = PartReport(part)
        self.began = time.monotonic()
        self._folder = folder / part.name
        self._folder.mkdir()
        self._events = self._folder / "events.jsonl"
        self._events.touch()
        self._offset = 0
        self._interrupted = False
        # Not in the checkout, because the path of a Unix socket must be short.
        self._scratch = Path(tempfile.mkdtemp(prefix="kybern-test-"))
        program, *arguments = part.command
        if part.is_pytest:
            arguments += ["-p", "tests.tiers.plugin", f"--events={self._events}", f"--basetemp={self._scratch}"]
            arguments += ["-q", "--tb=short", f"--junitxml={self._folder / 'junit.xml'}"]
            arguments += ["--continue-on-collection-errors"]
        wrapper = loopback_only() if part.loopback else []
        if packages := ",".join(part.debian_13_packages):
            wrapper = [sys.executable, "-m", "tests.debian_programs", "trixie", packages, *wrapper]
        # If the runner dies, the part takes its labs down and ends. The wrapper also reports a missing program.
        wrapper = [*wrapper, *(["setpriv", "--pdeathsig=INT"] if shutil.which("setpriv") else ["env"])]
        with (self._folder / "output.log").open("wb") as log:
            self._process = subprocess.Popen(
                [*wrapper, str(Path(sys.executable).with_name(program)), *arguments],
                cwd=ROOT,
                env={**os.environ, **part.environment, "KYBERN_LAB_KEEP_LOGS": str(self._folder / "labs")},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                # A second Ctrl-C must not reach pytest while it takes its labs down.
                start_new_session=True,
            )

    def interrupt(self) -> None:
        self._interrupted = True
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGINT)

    def poll(self) -> tuple[list[Result], bool]:
        """The results since the last call, and whether the part has ended."""
        # Reaping a process adds its CPU time to that of our children.
        before = _cpu_time_of_children()
        code = self._process.poll()
        self.report.cpu_time += _cpu_time_of_children() - before
        results = self._read_events()
        if code is not None:
            if result := self._result_of_process(code):
                self.report.add(result)
                results.append(result)
            self._clean_up()
        return results, code is not None

    def _read_events(self) -> list[Result]:
        with self._events.open("rb") as file:
            file.seek(self._offset)
            data = file.read()
        whole_lines = data[: data.rfind(b"\n") + 1]
        self._offset += len(whole_lines)
        results = []
        for event in decode(whole_lines):
            if isinstance(event, Collected):
                self.report.collected = event.count
            else:
                self.report.add(event)
                results.append(event)
        return results

    def _result_of_process(self, code: int) -> Result | None:
        """The result of a checker such as mypy, or a failure of pytest that no test has reported."""
        if mounts := [str(mount.point) for mount in machine_mounts() if mount.point.is_relative_to(self._scratch)]:
            return Result("", "failed", f"The tests left mounts behind: {' '.join(mounts)}")
        if self._interrupted:
            return None
        if self.report.part.is_pytest:
            complete = 0 < self.report.collected <= len(self.report.results) and (self._folder / "junit.xml").exists()
            if complete and (code == 0 or (code == 1 and self.report.having("failed"))):
                return None
        elif code == 0:
            return Result("", "passed")
        output = (self._folder / "output.log").read_text(errors="replace")
        return Result("", "failed", f"{output}\nThe process ended with the exit code {code}.")

    def _clean_up(self) -> None:
        failed = self.report.having("failed")
        if failed:
            self.report.kept_folders.append(self._folder)
        else:
            shutil.rmtree(self._folder / "labs", ignore_errors=True)
        if failed and any(self._scratch.glob("*")):
            self.report.kept_folders.append(self._scratch)
        else:
            # Tests leave folders that their owner may not enter, and trees that are too deep for `shutil`.
            subprocess.run(["chmod", "-R", "u+rwX", self._scratch], capture_output=True, check=False)
            subprocess.run(["rm", "-rf", self._scratch], check=False)


class Run:
    """A run of parts, of which `jobs` run at a time, in their order. Their logs go into `folder`."""

    def __init__(self, parts: Sequence[Part], jobs: int, folder: Path) -> None:
        self.reports: list[PartReport] = []
        self.interrupted = False
        self._waiting = list(parts)
        self._running: list[Job] = []
        self._jobs = jobs
        self._folder = folder
        self._began = time.monotonic()

    def say(self, text: str) -> None:
        try:
            print(f"{clock(time.monotonic() - self._began):>5}  {text}", flush=True)
        except OSError:
            # The terminal or the pipe is gone, and the labs must still be taken down.
            self.interrupt()

    def interrupt(self) -> None:
        """Start nothing more, and let the running parts clean up."""
        if not self.interrupted:
            self.interrupted = True
            self._waiting.clear()
            for job in self._running:
                job.interrupt()

    def run(self) -> None:
        last_progress = time.monotonic()
        while self._waiting or self._running:
            while self._waiting and len(self._running) < self._jobs:
                self._running.append(Job(self._waiting.pop(0), self._folder))
                self.reports.append(self._running[-1].report)
            if time.monotonic() - last_progress >= PROGRESS_INTERVAL:
                last_progress = time.monotonic()
                self.say(f"... {progress([job.report for job in self._running])}; so far {totals(self.reports)}")
            time.sleep(POLL_INTERVAL)
            for job in list(self._running):
                self._poll(job)

    def _poll(self, job: Job) -> None:
        results, ended = job.poll()
        name = job.report.part.name
        for result in results:
            if result.outcome == "failed" and not self.interrupted:
                lines = (f"         {line[:MAX_LINE_LENGTH]}" for line in result.detail.splitlines()[-MAX_LINES:])
                self.say("\n".join([f"FAILED {result.test or name}", *lines]))
        if ended:
            self._running.remove(job)
            took = f"{clock(time.monotonic() - job.began)} ({clock(job.report.cpu_time)} of CPU time)"
            self.say(f"{name} took {took}: {totals([job.report])}")
