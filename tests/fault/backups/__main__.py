"""`python -m tests.fault.backups --faults N --seed S`: faults in backups, restores and moves, checked. Needs root.

It ends at the first violation, with exit code 1; the last line is a summary in JSON. The seed decides the faults, their
order and their delays as a share of a backup's time.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from lab.cluster import lifecycle
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.paths import kybern_home
from lab.progress import Progress
from tests.fault.backups.nemesis import Nemesis
from tests.fault.backups.trial import Trial, say
from tests.lab.cluster.clusters import Cluster
from tests.lab.labs import LabCommand


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fault.backups", description=__doc__.splitlines()[0])
    parser.add_argument("--faults", type=int, default=30)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 31), help="default: random, and printed")
    parser.add_argument("--store-restores", type=int, help="further rounds that restore the store; default: faults / 8")
    options = parser.parse_args()
    store_restores = options.faults // 8 if options.store_restores is None else options.store_restores
    # As Ctrl-C: the lab is taken down.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    say(f"seed {options.seed}")
    names, progress, violation = Names(f"b{os.getpid()}"), Progress(), ""
    try:
        lab = lifecycle.up(names, 1, 2, progress)
        cluster, nemesis = Cluster(LabCommand(names.lab), lab, ensure_kubectl()), Nemesis(lab)
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as witness, nemesis.disks():
            trial = Trial(cluster, nemesis, Path(witness), options.seed)
            try:
                trial.run(options.faults, store_restores)
            except (AssertionError, subprocess.TimeoutExpired) as error:
                violation = str(error) or repr(error)
                _keep_evidence(cluster)
    finally:
        lifecycle.down(names, progress)
    print(json.dumps({"seed": options.seed, **trial.counts, "violation": violation}), flush=True)
    return 1 if violation else 0


def _keep_evidence(cluster: Cluster) -> None:
    folder = kybern_home() / "results" / f"fault-backups-{cluster.lab.names.lab}"
    for host in cluster.lab.hosts:
        shutil.copytree(cluster.lab.log(host, "any").parent, folder / host, dirs_exist_ok=True)
    objects = cluster.attempt("get", "nodes,pods,pv,pvc,events", "--all-namespaces", "--output=yaml")
    (folder / "objects.yaml").write_text(objects or "# The API gave no answer.\n")
    say(f"the logs and objects are in {folder}")


if __name__ == "__main__":
    sys.exit(main())
