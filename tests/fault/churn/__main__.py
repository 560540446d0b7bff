"""`python -m tests.fault.churn`: deploys, Jobs, previews and backups for two hours. It needs root.

The run fails when a command fails, a daemon ends, or a daemon's anonymous memory still grows in the last third.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
import signal
import sys
import tempfile
import threading
import time
from pathlib import Path

from kybern.duration import parse_duration
from lab.cluster import lifecycle
from lab.cluster.state import Lab
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.progress import Progress
from tests.fault.alerts.site import Inbox, Site
from tests.fault.churn import levels, work
from tests.fault.cluster.trial import say
from tests.lab.cluster.clusters import Cluster
from tests.lab.labs import LabCommand

_DAEMONS = {"store": "m1", "master": "m1", "node": "n1"}
_SAMPLE_SECONDS = 10.0
# A shorter run ends before the caches have filled, so its growth says nothing.
_SHORTEST_JUDGED = 3600.0


class Sampler(threading.Thread):
    """Reads the megabytes of each daemon at even intervals."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(daemon=True)
        self.processes = {name: process for name, host in _DAEMONS.items() if (process := lab.process(host, name))}
        self.resident: dict[str, list[float]] = {name: [] for name in _DAEMONS}
        self.anonymous: dict[str, list[float]] = {name: [] for name in _DAEMONS}

    def run(self) -> None:
        while all(process.state for process in self.processes.values()):
            for name, process in self.processes.items():
                sizes = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{process.pid}/status").read_text()))
                self.resident[name].append(int(sizes["VmRSS"]) * 1024 / 1e6)
                self.anonymous[name].append(int(sizes["RssAnon"]) * 1024 / 1e6)
            time.sleep(_SAMPLE_SECONDS)


def _churn(site: Site, seconds: float, round_seconds: float) -> list[str]:
    """Play rounds for so long, and return the daemons that still grow."""
    sampler, end = Sampler(site.lab), time.monotonic() + seconds
    sampler.start()
    work.prepare(site)
    for number in itertools.count():
        began = time.monotonic()
        work.play_round(site, number)
        assert sampler.is_alive(), "a daemon has ended"
        say(f"round {number}: " + ", ".join(f"{name} {sampler.anonymous[name][-1]:.1f} MB" for name in _DAEMONS))
        time.sleep(max(began + round_seconds - time.monotonic(), 0))
        if time.monotonic() > end:
            break
    growing = []
    for name in _DAEMONS:
        level, growth = levels.level_and_growth(sampler.anonymous[name])
        resident, _ = levels.level_and_growth(sampler.resident[name])
        say(f"{name}: {resident:.0f} MB resident, {level:.0f} MB anonymous, {growth - 1:+.1%} in the last third")
        if growth > levels.MAX_GROWTH and seconds >= _SHORTEST_JUDGED:
            growing.append(name)
    return growing


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fault.churn", description=__doc__.splitlines()[0])
    parser.add_argument("--time", type=parse_duration, default="2h", help="default: 2h")
    parser.add_argument("--round", type=parse_duration, default="1m", help="the time between two deploys (default: 1m)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    names, progress = Names(f"churn{os.getpid()}"), Progress()
    with tempfile.TemporaryDirectory() as folder:
        try:
            lab = lifecycle.up(names, 1, 1, progress)
            with Inbox(lab) as inbox:
                site = Site(Cluster(LabCommand(names.lab), lab, ensure_kubectl()), inbox, Path(folder))
                growing = _churn(site, options.time, options.round)
        finally:
            lifecycle.down(names, progress)
    print(f"failed: still growing: {', '.join(growing)}" if growing else "ok")
    return 1 if growing else 0


if __name__ == "__main__":
    sys.exit(main())
