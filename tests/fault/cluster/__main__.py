"""`python -m tests.fault.cluster --faults N --seed S`: faults on a cluster with workloads, checked. Needs root.

Exit code 1 on any violation; the last line is a summary in JSON. The seed decides the faults, their hosts, order and
length; where pods run and when processes get their turn is the machine's.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shutil
import signal
import sys
import tempfile
from pathlib import Path
from typing import Any

from lab.cluster import daemons, lifecycle, state
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.paths import kybern_home
from lab.progress import Progress
from tests.fault.cluster.plan import HOST_KINDS, KINDS, MAX_DURATION, MIN_DURATION, ROUND_SIZE, Options, make_plan
from tests.fault.cluster.trial import Trial, say
from tests.lab.cluster.clusters import Cluster
from tests.lab.labs import LabCommand


def main() -> int:
    """Parse the arguments and run; the result is the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.fault.cluster", description=__doc__.splitlines()[0])
    parser.add_argument("--faults", type=int, default=30)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 31), help="default: random, and printed")
    parser.add_argument("--nodes", type=int, default=6, help="up to half of them have a fault at a time")
    parser.add_argument("--longest", type=float, default=MAX_DURATION, help="the longest fault, in seconds")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS, metavar="KIND", help=", ".join(KINDS))
    parser.add_argument("--round", type=int, default=ROUND_SIZE, help="faults between two checks; one is a restore")
    parser.add_argument("--recovery-timeout", type=float, default=420, help="seconds to recover after a round")
    parser.add_argument("--runtime", choices=state.KNOWN_RUNTIMES, default=state.DOCKER)
    parser.add_argument("--checkout", type=Path, help="run the daemons of another checkout, from its .venv")
    options = parser.parse_args()
    if options.faults < 1 or options.nodes < 2 or not MIN_DURATION <= options.longest <= MAX_DURATION:
        parser.error(f"it takes a fault, two nodes, and --longest from {MIN_DURATION:.0f} to {MAX_DURATION:.0f}")
    if options.round < 1 or not set(options.kinds) & set(HOST_KINDS):
        parser.error(f"a round takes a fault, and --kinds one of {', '.join(HOST_KINDS)}")
    if options.checkout is not None:
        programs = options.checkout.resolve() / ".venv/bin"
        if not (programs / "kybern-master").exists():
            parser.error(f"--checkout: there is no {programs / 'kybern-master'}; run `make venv` there")
        os.environ["KYBERN_LAB_BIN"] = str(programs)
        os.environ.pop("PYTHONPATH", None)
    # As Ctrl-C: the lab is taken down.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    summary = _run(options)
    for violation in summary["violations"]:
        say(f"VIOLATION {violation}")
    print(json.dumps({"seed": options.seed, **summary, "violations": len(summary["violations"])}), flush=True)
    return 1 if summary["violations"] else 0


def _run(options: argparse.Namespace) -> dict[str, Any]:
    names, progress = Names(f"f{os.getpid()}"), Progress()
    with tempfile.TemporaryDirectory() as witness:
        try:
            lab = lifecycle.up(names, 3, options.nodes, progress, runtime=options.runtime)
            masters, nodes = ({h: daemons.daemons_of(lab, h) for h in hs} for hs in (lab.file.masters, lab.file.nodes))
            shape = Options(masters, nodes, options.longest, options.kinds, options.round)
            plan = make_plan(options.seed, options.faults, shape)
            seconds = sum(max(fault.end for fault in faults) for faults in plan)
            say(f"seed {options.seed}: {options.faults} faults in {seconds:.0f} s, and {len(plan)} recoveries")
            cluster = Cluster(LabCommand(names.lab), lab, ensure_kubectl())
            summary: dict[str, Any] = {}
            try:
                summary = Trial(cluster, Path(witness), options.seed).run(plan, options.recovery_timeout)
            finally:
                if not summary or summary["violations"]:
                    _keep_evidence(cluster, Path(witness))
            return summary
        finally:
            lifecycle.down(names, progress)


def _keep_evidence(cluster: Cluster, witness: Path) -> None:
    folder = kybern_home() / "results" / f"fault-cluster-{cluster.lab.names.lab}"
    shutil.copytree(witness, folder / "records", dirs_exist_ok=True)
    for host in cluster.lab.hosts:
        shutil.copytree(cluster.lab.log(host, "any").parent, folder / host, dirs_exist_ok=True)
    say(f"the records, logs and objects are in {folder}")
    objects = cluster.attempt("get", "nodes,pods,jobs,pv,pvc,events,leases", "--all-namespaces", "--output=yaml")
    (folder / "objects.yaml").write_text(objects or "# The API gave no answer.\n")


if __name__ == "__main__":
    sys.exit(main())
