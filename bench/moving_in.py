"""Moving a Compose project's data against tar through a TLS pipe, where the processor is the limit.

The data is random, in files of 20 MB. Both copies end with a sync. Kybern's time is that of the whole first apply, with
the start of the command and the inspection of the image. The command, the master and the node share this machine.
The two copies take turns for five rounds, so the disk needs room for seven times the data.

    python -m bench.moving_in [--megabytes 2000]
"""

from __future__ import annotations

import argparse
import json
import os
import random
import statistics
import tempfile
from pathlib import Path

from bench import plain_errors, report, wire
from bench.pods.usage import cpu_seconds
from bench.wire import DAEMONS, FILE_MEGABYTES, KYBERN, Cost
from lab.cluster import daemons, lifecycle
from lab.cluster.state import DOCKER, Lab
from lab.environment import environment
from lab.host.names import Names
from lab.progress import Progress

_MOVE_ROUNDS = 5
_SERVICE = {"image": "kybern/busybox:1", "command": "sleep 900", "restart": "always", "stop_grace_period": "1s"}


def run(lab: Lab, folder: Path, *command: str) -> Cost:
    """Run a command in a project's folder. The node's engine is also this computer's Docker."""
    engine = {"DOCKER_HOST": f"unix://{daemons.socket_path(lab, 'n1', DOCKER)}"}
    return wire.cost_of(command, folder, environment(lab) | engine)


def _move_once(lab: Lab, data: Path, project: str) -> tuple[float, Cost, list[float]]:
    """The seconds of tar, the cost of a new project's apply, and the CPU seconds of each daemon during that apply."""
    up = (KYBERN, "compose", f"--project-name={project}", "up", "-d")
    os.sync()
    alone = wire.through_pipe(data, data.parents[1])
    os.sync()
    before = [cpu_seconds(lab, *daemon) for daemon in DAEMONS]
    ours = run(lab, data.parent, *up)
    spent = [cpu_seconds(lab, *daemon) - cpu for daemon, cpu in zip(DAEMONS, before, strict=True)]
    # The start of the service must not slow the next round's tar down.
    run(lab, data.parent, *up, "--wait")
    return alone, ours, spent


def measure_move(lab: Lab, scratch: Path, megabytes: int) -> None:
    """Print the medians of both times and of each process's CPU time, with its tar, and the memory of all rounds."""
    data = scratch / "move" / "data"
    data.mkdir(parents=True)
    project = {"services": {"db": {**_SERVICE, "volumes": ["./data:/data"]}}}
    data.with_name("compose.yaml").write_text(json.dumps(project))
    content = random.Random(0).randbytes(FILE_MEGABYTES * 1_000_000)
    for number in range(megabytes // FILE_MEGABYTES):
        (data / str(number)).write_bytes(content)
    peaks = [wire.peak_megabytes(lab, *daemon) for daemon in DAEMONS]
    tars, costs, spent = zip(*(_move_once(lab, data, f"move-{number}") for number in range(_MOVE_ROUNDS)), strict=True)
    for number, (tar, cost) in enumerate(zip(tars, costs, strict=True), start=1):
        report(f"move/round-{number}/kybern", cost.seconds, "s", cost.seconds / tar)
    alone, ours = statistics.median(tars), statistics.median(cost.seconds for cost in costs)
    report("move/tar", alone, "s")
    report("move/kybern", ours, "s", ours / alone)
    report("move/command/cpu", statistics.median(cost.cpu_seconds for cost in costs), "s")
    report("move/command/peak-memory", max(cost.peak_megabytes for cost in costs), "MB")
    for (host, daemon), peak, cpu in zip(DAEMONS, peaks, zip(*spent, strict=True), strict=True):
        report(f"move/{daemon}/cpu", statistics.median(cpu), "s")
        report(f"move/{daemon}/peak-memory-growth", wire.peak_megabytes(lab, host, daemon) - peak, "MB")


def main() -> None:
    """Bring a lab up, measure, and take it down."""
    parser = argparse.ArgumentParser(description="What the first apply costs, against tar.")
    parser.add_argument("--megabytes", type=int, default=2000)
    options = parser.parse_args()
    wire.prepare()
    names, progress = Names(f"mov{os.getpid()}"), Progress()
    with tempfile.TemporaryDirectory() as scratch:
        try:
            lab = lifecycle.up(names, 1, 1, progress, runtime=DOCKER)
            lifecycle.remove_balancer(lab)
            measure_move(lab, Path(scratch), options.megabytes)
        finally:
            lifecycle.down(names, progress)


if __name__ == "__main__":
    with plain_errors():
        main()
