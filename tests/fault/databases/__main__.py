"""`python -m tests.fault.databases`: backups of busy databases add up, with a cluster's default settings. Needs root.

PostgreSQL, MariaDB and SQLite move money between accounts and checkpoint every second, while they are backed up to a
slow destination. Each backup is restored and audited. Then the same is done without the pause, which must damage some
and mark all. The last line is a summary in JSON, and the exit code is 1 if it lists violations.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from lab.cluster import lifecycle
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.progress import Progress
from tests.fault.databases.banks import BANKS, ROW_BYTES
from tests.fault.databases.trial import Outcome, Trial, kybern
from tests.fault.databases.uplink import sftp_server
from tests.lab.cluster.clusters import Cluster
from tests.lab.labs import LabCommand

_MAX_PAUSE = 5.0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fault.databases", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=10, help="backups of each database")
    parser.add_argument("--unpaused-rounds", type=int, default=2, help="further backups of each, without the pause")
    parser.add_argument("--megabytes", type=int, default=2000, help="of all databases together")
    parser.add_argument("--uplink", type=int, default=500, help="kilobytes a second for each backup")
    options = parser.parse_args()
    # As Ctrl-C: the lab is taken down.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    names, progress, pool = Names(f"db{os.getpid()}"), Progress(), ThreadPoolExecutor(len(BANKS))
    try:
        lab = lifecycle.up(names, 1, 2, progress)
        cluster = Cluster(LabCommand(names.lab), lab, ensure_kubectl())
        with (
            tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
            sftp_server(Path(folder), str(lab.subnet.machine), options.uplink * 1000) as destination,
        ):
            files = (f"--from-file={folder}/{name}" for name in ("ssh-privatekey", "known_hosts"))
            cluster.kubectl("-n", "kube-system", "create", "secret", "generic", "volume-backup-credentials", *files)
            kybern(cluster, "config", "set", f"volume_backup.destination={destination}", "volume_backup.schedule=never")
            summary = _run(cluster, pool, options)
    finally:
        lifecycle.down(names, progress)
        pool.shutdown(cancel_futures=True)
    print(json.dumps(summary), flush=True)
    return 1 if summary["violations"] else 0


def _run(cluster: Cluster, pool: ThreadPoolExecutor, options: argparse.Namespace) -> dict[str, Any]:
    trials = [Trial(cluster, bank, options.megabytes * 10**6 // len(BANKS) // ROW_BYTES) for bank in BANKS]

    def rounds(count: int) -> list[list[Outcome]]:
        return list(pool.map(lambda trial: [trial.round() for _ in range(count)], trials))

    size = sum(pool.map(Trial.start, trials))
    by_bank = rounds(options.rounds)
    paused = [outcome for outcomes in by_bank for outcome in outcomes]
    stop = max(trial.longest_stop() for trial in trials)
    kybern(cluster, "config", "set", "volume_backup_pause=never")
    unpaused = [outcome for outcomes in rounds(options.unpaused_rounds) for outcome in outcomes]
    kybern(cluster, "config", "unset", "volume_backup_pause")
    # SQLite has no work of its own when it is idle, but keeps a file mapped.
    idle = next(trial for trial in trials if trial.bank.name == "sqlite").back_up_idle()
    holds = {
        "each backup adds up": not any(outcome.damage for outcome in paused),
        "each backup is marked consistent": all(outcome.is_marked_consistent for outcome in paused),
        "each backup has newer transfers": all(_rises([0, *(o.moved for o in outcomes)]) for outcomes in by_bank),
        "no pause is too long": max(stop, *(outcome.paused for outcome in paused)) <= _MAX_PAUSE,
        "without the pause, some are damaged": not unpaused or any(outcome.damage for outcome in unpaused),
        "without the pause, all are marked": not any(o.is_marked_consistent or o.paused for o in unpaused),
        "an idle volume is not paused": bool(idle.consistent) and not idle.paused,
        "no copy is left": not list(cluster.lab.folder.glob("volumes/*/.*.reading")),
    }
    return {
        "megabytes": size // 10**6,
        "backups": len(paused),
        "add up": sum(not outcome.damage for outcome in paused),
        "longest pause": max(outcome.paused for outcome in paused),
        "longest stop within a pod": round(stop, 2),
        "backups without the pause": len(unpaused),
        "add up without the pause": sum(not outcome.damage for outcome in unpaused),
        "violations": [rule for rule, is_true in holds.items() if not is_true],
    }


def _rises(numbers: list[int]) -> bool:
    return numbers == sorted(set(numbers))


if __name__ == "__main__":
    sys.exit(main())
