"""`kybern volume export` against tar through a TLS pipe on the same files; and its memory.

The data is random, in files of 20 MB. Both sides end with a sync, and Kybern's time includes the start of its command.
They take turns for five rounds to a tar file, and for five to a folder. The peaks of memory are those of the
command, the master and the agent, for a tenth of the data, for all of it, and for a tenth and all of some empty files.

    python -m bench.exports [--megabytes 2000] [--files 100000]
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import statistics
import tempfile
from pathlib import Path

from bench import plain_errors, report, wire
from bench.pods.usage import cpu_seconds
from bench.wire import DAEMONS, FILE_MEGABYTES, KYBERN, Cost
from lab.cluster import lifecycle
from lab.cluster.state import Lab
from lab.environment import environment
from lab.host.names import Names
from lab.progress import Progress

_ROUNDS = 5


def _export(lab: Lab, scratch: Path, name: str = "data.tar", memory_as: str = "") -> Cost:
    """Export the claim and remove the result. With `memory_as`, print the peaks of memory under that name."""
    os.sync()
    for daemon in DAEMONS:
        wire.peak_megabytes(lab, *daemon, reset=True)
    (out := scratch / "out").mkdir()
    cost = wire.cost_of([KYBERN, "volume", "export", "data", name], out, environment(lab))
    if memory_as:
        report(f"memory/{memory_as}/command", cost.peak_megabytes, "MB")
        for host, daemon_name in DAEMONS:
            report(f"memory/{memory_as}/{daemon_name}", wire.peak_megabytes(lab, host, daemon_name), "MB")
    shutil.rmtree(out)
    return cost


def _measure_sizes(lab: Lab, scratch: Path, volume: Path, megabytes: int) -> None:
    """Print the times and their ratios, and the memory for two sizes. The volume is empty again afterwards."""
    content = random.Random(0).randbytes(FILE_MEGABYTES * 1_000_000)
    files = [volume / str(number) for number in range(megabytes // FILE_MEGABYTES)]
    for count, file in enumerate(files, start=1):
        file.write_bytes(content)
        if count == len(files) // 10:
            # The first export also loads the daemons' code for exports.
            _export(lab, scratch)
            _export(lab, scratch, memory_as=f"{count * FILE_MEGABYTES}-megabytes")
    os.sync()
    before, tars, costs = [cpu_seconds(lab, *daemon) for daemon in DAEMONS], [], []
    for number in range(1, _ROUNDS + 1):
        tars.append(wire.through_pipe(volume, scratch, unpack=False))
        costs.append(_export(lab, scratch, memory_as=f"{megabytes}-megabytes" if number == 1 else ""))
        report(f"export/round-{number}/kybern", costs[-1].seconds, "s", costs[-1].seconds / tars[-1])
    alone, ours = statistics.median(tars), statistics.median(cost.seconds for cost in costs)
    report("export/tar", alone, "s")
    report("export/kybern", ours, "s", ours / alone)
    report("export/command/cpu", statistics.mean(cost.cpu_seconds for cost in costs), "s")
    for (host, daemon), earlier in zip(DAEMONS, before, strict=True):
        report(f"export/{daemon}/cpu", (cpu_seconds(lab, host, daemon) - earlier) / _ROUNDS, "s")
    rounds = [(wire.through_pipe(volume, scratch), _export(lab, scratch, "data").seconds) for _ in range(_ROUNDS)]
    alone, ours = map(statistics.median, zip(*rounds, strict=True))
    report("export/folder/tar", alone, "s")
    report("export/folder/kybern", ours, "s", ours / alone)
    for file in files:
        file.unlink()


def measure(lab: Lab, scratch: Path, megabytes: int, files: int) -> None:
    """Print all figures."""
    (scratch / "empty").mkdir()
    wire.cost_of([KYBERN, "volume", "import", "data", "empty", "--to", "n1"], scratch, environment(lab))
    volume = next(path for path in lab.folder.glob("volumes/*/[!.]*_default_data*") if path.is_dir())
    _measure_sizes(lab, scratch, volume, megabytes)
    for start, end in ((0, files // 10), (files // 10, files)):
        for number in range(start, end):
            (folder := volume / str(number // 1000)).mkdir(exist_ok=True)
            (folder / str(number)).touch()
        report(f"export/{end}-files/kybern", _export(lab, scratch, memory_as=f"{end}-files").seconds, "s")


def main() -> None:
    """Bring a lab up, measure, and take it down."""
    parser = argparse.ArgumentParser(description="What an export costs, against tar through a TLS pipe.")
    parser.add_argument("--megabytes", type=int, default=2000)
    parser.add_argument("--files", type=int, default=100_000)
    options = parser.parse_args()
    wire.prepare()
    names, progress = Names(f"exp{os.getpid()}"), Progress()
    with tempfile.TemporaryDirectory() as scratch:
        try:
            lab = lifecycle.up(names, 1, 1, progress)
            lifecycle.remove_balancer(lab)
            measure(lab, Path(scratch), options.megabytes, options.files)
        finally:
            lifecycle.down(names, progress)


if __name__ == "__main__":
    with plain_errors():
        main()
