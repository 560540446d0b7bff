"""`python -m master.simulation.main`: run a scenario and print the result. `kybern simulate` runs it."""

from __future__ import annotations

import argparse
import json
import logging
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from kybern.clock import run_virtual
from master.simulation import initial_objects, scenario
from master.simulation.cluster import Report, play
from master.simulation.report import EventReport
from master.simulation.scenario import ScenarioError

_MAX_ROWS = 15


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the simulation and return the exit code."""
    parser = argparse.ArgumentParser(prog="kybern simulate")
    parser.add_argument("--scenario", type=json.loads, required=True, help="a scenario, as JSON")
    parser.add_argument("--folder", type=Path, default=Path(), help="base folder for its relative paths")
    parser.add_argument("--copy", type=Path, help="a cluster's objects")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(arguments)
    if os.environ.get("PYTHONHASHSEED") != "0":
        # Hash randomization changes the order of string sets, and thus of actions.
        argv = sys.argv[1:] if arguments is None else arguments
        os.execve(  # noqa: S606 - itself
            sys.executable,
            [sys.executable, "-P", "-m", "master.simulation.main", *argv],
            {**os.environ, "PYTHONHASHSEED": "0"},
        )
    logging.basicConfig(level=logging.ERROR, format="%(message)s")
    began = time.process_time()

    def say(text: str) -> None:
        print(f"[{time.process_time() - began:.0f} s] {text}", file=sys.stderr, flush=True)

    try:
        asked = scenario.of(options.scenario, options.folder)
        copy = initial_objects.read(options.copy) if options.copy is not None else []
        report = run_virtual(play(asked, copy, say))
    except ScenarioError as error:
        print(f"kybern: {error}", file=sys.stderr)
        return 1
    print(msgspec.json.encode(report).decode() if options.json else format_report(report))
    return 0


def format_report(report: Report) -> str:
    """Format a report as text."""
    lines = [f"{report.nodes} nodes, {report.pods} pods, {report.seconds:g} s of cluster time, seed {report.seed}"]
    for chapter in (report.beginning, *report.events):
        lines += ["", f"{chapter.at:g} s: {chapter.what}", *_format_event(chapter)]
    return "\n".join(lines)


def _format_event(chapter: EventReport) -> list[str]:
    gone, came = sum(m.gone for m in chapter.moved), sum(m.came for m in chapter.moved)
    if not gone and not came:
        lines = ["  no pod changed"]
    else:
        lines = [f"  {gone} pods ended, {came} were placed; the last change came after {chapter.settled:g} s"]
        rows = [m for m in chapter.moved if m.gone] or []
        for moved in rows[:_MAX_ROWS]:
            whole = f"recovered after {moved.whole:g} s" if moved.whole is not None else "not recovered by the end"
            lines.append(f"  {moved.workload}: {moved.gone} ended, {moved.came} placed; {whole}")
        if len(rows) > _MAX_ROWS:
            lines.append(f"  and {len(rows) - _MAX_ROWS} more workloads (-o json has all)")
    for waiting in chapter.waiting[:_MAX_ROWS]:
        lines.append(f"  WAITING {waiting.workload}: {waiting.pods} pods: {waiting.reason}")
    if len(chapter.waiting) > _MAX_ROWS:
        lines.append(f"  and pods of {len(chapter.waiting) - _MAX_ROWS} more workloads wait")
    lines += [f"  HELD {held.workload}: {held.pods} pods: {held.reason}" for held in chapter.held[:_MAX_ROWS]]
    if len(chapter.held) > _MAX_ROWS:
        lines.append(f"  and pods of {len(chapter.held) - _MAX_ROWS} more workloads are held")
    return lines


if __name__ == "__main__":
    sys.exit(main())
