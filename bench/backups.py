"""Backing a claim up and restoring it with `kybern volume`, against restic alone on the same files.

The data is random, in files of 20 MB. Each side has a repository of its own that exists already. Both restores end with
a sync, and Kybern's times include the start of its command.

    python -m bench.backups [--megabytes 2000]
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from bench import plain_errors, report
from kybern.backups import restic_program
from lab.cluster import lifecycle
from lab.cluster.state import Lab
from lab.environment import environment
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.progress import Progress

_FILE_MEGABYTES = 20
_CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
_CONTAINER = {
    "name": "c",
    "image": "kybern/busybox:1",
    "command": ["true"],
    "volumeMounts": [{"name": "data", "mountPath": "/data"}],
}
_POD = {
    "restartPolicy": "Never",
    "containers": [_CONTAINER],
    "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
}


def measure(lab: Lab, scratch: Path, megabytes: int) -> None:
    """Print both times of each side, and their ratios."""
    variables = os.environ | environment(lab) | {"RESTIC_PASSWORD": "bench", "RESTIC_CACHE_DIR": str(scratch / "cache")}
    kybern, kubectl = Path(sys.executable).with_name("kybern"), ensure_kubectl()
    restic = (restic_program.find(), "--quiet", f"--repo={scratch / 'alone'}")

    def timed(*command: str | Path, stdin: str = "") -> float:
        began = time.monotonic()
        subprocess.run(command, env=variables, input=stdin, text=True, check=True, stdout=subprocess.DEVNULL)
        return time.monotonic() - began

    (scratch / "kybern").mkdir()
    timed(kybern, "config", "set", f"volume_backup.destination={scratch}/kybern", "volume_backup.schedule=never")
    for kind, spec in (("PersistentVolumeClaim", _CLAIM), ("Pod", _POD)):
        document = {"apiVersion": "v1", "kind": kind, "metadata": {"name": "data"}, "spec": spec}
        timed(kubectl, "apply", "-f", "-", stdin=json.dumps(document))
    timed(kubectl, "wait", "pod/data", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=120s")
    timed(kubectl, "delete", "pod/data")
    timed(kybern, "backup", "volume", "run", "data")
    timed(*restic, "init")
    volume = next(path for path in lab.folder.glob("volumes/*/*_default_data*") if path.is_dir())
    for number in range(megabytes // _FILE_MEGABYTES):
        (volume / str(number)).write_bytes(random.Random(number).randbytes(_FILE_MEGABYTES * 1_000_000))
    os.sync()
    alone = timed(*restic, "backup", volume)
    ours = timed(kybern, "backup", "volume", "run", "data")
    report("backup/restic", alone, "s")
    report("backup/kybern", ours, "s", ours / alone)
    os.sync()
    alone_back = timed(*restic, "restore", "latest", f"--target={scratch / 'restored'}") + timed("sync")
    ours_back = timed(kybern, "backup", "volume", "restore", "copy", "--from", "data")
    report("restore/restic", alone_back, "s")
    report("restore/kybern", ours_back, "s", ours_back / alone_back)
    report("both/kybern", ours + ours_back, "s", (ours + ours_back) / (alone + alone_back))


def main() -> None:
    """Bring a lab up, measure, and take it down."""
    parser = argparse.ArgumentParser(description="What a backup and a restore cost, against restic alone.")
    parser.add_argument("--megabytes", type=int, default=2000)
    options = parser.parse_args()
    names, progress = Names(f"bak{os.getpid()}"), Progress()
    with tempfile.TemporaryDirectory() as scratch:
        try:
            measure(lifecycle.up(names, 1, 2, progress), Path(scratch), options.megabytes)
        finally:
            lifecycle.down(names, progress)


if __name__ == "__main__":
    with plain_errors():
        main()
