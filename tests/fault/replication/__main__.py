"""`python -m tests.fault.replication --faults N --seed S`: a workload on real DRBD under faults, checked. Needs root.

It ends at the first violation, with exit code 1; the last line is a summary in JSON.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import os
import random
import shutil
import signal
import sys
import traceback
from pathlib import Path
from typing import Any

from kybern.client.grpc import GrpcClient
from kybern.config.models import Tls
from lab.cluster import lifecycle
from lab.cluster.state import Lab
from lab.host.names import Names
from lab.paths import kybern_home
from lab.progress import Progress
from tests.fault.backups.trial import say
from tests.fault.replication import devices
from tests.fault.replication.database import PostgreSQL
from tests.fault.replication.history import Workload
from tests.fault.replication.machines import Machine
from tests.fault.replication.nodes import DrivenNode, Unfenced
from tests.fault.replication.trial import MIX, Trial
from tests.fault.replication.writers import Writers
from tests.vm import kernels

_WORKLOADS: dict[str, Workload] = {"postgresql": PostgreSQL(), "writers": Writers()}


def _mix(text: str) -> dict[str, float]:
    weights = {kind: float(weight) for kind, weight in (pair.split("=") for pair in text.split(","))}
    if not weights.keys() <= MIX.keys():
        raise argparse.ArgumentTypeError(f"the kinds of faults are {', '.join(MIX)}")
    return {**MIX, **weights}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fault.replication", description=__doc__.splitlines()[0])
    parser.add_argument("--faults", type=int, default=20)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 31), help="default: random, and printed")
    parser.add_argument("--masters", type=int, default=3)
    parser.add_argument("--min-copies", type=int, default=1, choices=(1, 2))
    parser.add_argument("--kernel", default=kernels.DEBIAN_13, choices=kernels.SUITES)
    parser.add_argument("--workload", default="postgresql", choices=_WORKLOADS)
    parser.add_argument("--slow-disks", action="store_true", help="a flush takes 50 ms, and other requests 10 ms")
    parser.add_argument("--mix", type=_mix, default=MIX, help="other weights for some kinds of faults: power=1,both=0")
    parser.add_argument("--overlap", type=int, default=5, help="a round has from two to this many faults")
    parser.add_argument("--devices", action="store_true", help="afterwards try a remount, growth and a hung device")
    failovers = "instead of random faults, these of the primary in turn, until the failover: power,isolation+disk"
    parser.add_argument("--failovers", type=lambda text: text.split(","), default=[], help=failovers)
    parser.add_argument("--no-fencing", action="store_true", help="switch DRBD's fencing off; the test must fail")
    options = parser.parse_args()
    # As Ctrl-C: the lab is taken down.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    say(f"seed {options.seed}")
    names, progress = Names(f"r{os.getpid()}"), Progress()
    # A lone master has no successor, and on a busy machine it would lose a short lease.
    settings = ["leader_lease=30"] if options.masters == 1 else []
    try:
        summary = asyncio.run(_run(lifecycle.up(names, options.masters, 0, progress, settings=settings), options))
    finally:
        lifecycle.down(names, progress)
    print(json.dumps(summary), flush=True)
    return 1 if summary["violation"] else 0


async def _run(lab: Lab, options: argparse.Namespace) -> dict[str, Any]:
    results = kybern_home() / "results" / f"fault-replication-{lab.names.lab}"
    results.mkdir(parents=True)
    logging.basicConfig(filename=results / "agents.log", level=logging.INFO, format="%(asctime)s %(message)s")
    files = lab.admin_files()
    masters = [f"{lab.address(master)}:6444" for master in lab.file.masters]
    admin = GrpcClient(masters, Tls(ca=files["ca"], cert=files["cert"], key=files["key"]))
    kind, workload = Unfenced if options.no_fencing else Machine, _WORKLOADS[options.workload]
    machines = [kind(lab, name, suite=options.kernel, slow_disk=options.slow_disks) for name in ("n1", "n2")]
    workload.install(machines[0].folder / "root")
    nodes = {machine.name: DrivenNode(lab, machine, workload) for machine in machines}
    trial, violation = Trial(lab, admin, nodes, workload, options.mix, options.seed), ""
    try:
        await trial.run(
            options.faults, options.failovers, options.min_copies, overlap=options.overlap, remounts=options.devices
        )
        if options.devices:
            await devices.check(machines)
        for machine in machines:
            assert "Oops" not in machine.console.read_text(errors="replace"), f"the kernel of {machine.name} crashed"
    except (AssertionError, OSError) as error:
        traceback.print_exc()
        violation = str(error) or repr(error)
        await _keep_evidence(lab, trial, machines, results)
    else:
        shutil.rmtree(results)
    finally:
        for node in nodes.values():
            node.machine.power_off()
            await node.close()
        await admin.close()
    figures = {"commits": len(trial.history.commits), "seconds to mount": trial.failovers}
    return {
        "seed": options.seed,
        "kernel": machines[0].kernel.release,
        **trial.counts,
        **figures,
        "violation": violation,
    }


async def _keep_evidence(lab: Lab, trial: Trial, machines: list[Machine], folder: Path) -> None:
    say(f"the logs are in {folder}")
    for master in lab.file.masters:
        shutil.copytree(lab.log(master, "any").parent, folder / master)
    for machine in machines:
        shutil.copy(machine.console, folder)
        if machine.is_on:
            state = await machine.shell("cat /proc/drbd; ps; grep . /proc/*/wchan; dmesg; tail -n 100 /var/lib/pod.log")
            (folder / f"{machine.name}.state").write_text(state.stdout, errors="replace")
    (folder / "record").write_text(repr(await trial.record()))


if __name__ == "__main__":
    sys.exit(main())
