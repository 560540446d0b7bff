"""`python -m tests.fault.replication --faults N --seed S`: PostgreSQL on real DRBD under faults, checked. Needs root.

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
from tests.fault.replication import database
from tests.fault.replication.machines import Machine
from tests.fault.replication.nodes import TEMPLATE, DrivenNode, Unfenced
from tests.fault.replication.trial import Trial


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fault.replication", description=__doc__.splitlines()[0])
    parser.add_argument("--faults", type=int, default=20)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 31), help="default: random, and printed")
    parser.add_argument("--masters", type=int, default=3)
    parser.add_argument("--min-copies", type=int, default=1, choices=(1, 2))
    failovers = "instead of random faults, these of the primary in turn, until the failover: power,isolation+disk"
    parser.add_argument("--failovers", type=lambda text: text.split(","), default=[], help=failovers)
    parser.add_argument("--no-fencing", action="store_true", help="switch DRBD's fencing off; the test must fail")
    options = parser.parse_args()
    # As Ctrl-C: the lab is taken down.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    say(f"seed {options.seed}")
    names, progress = Names(f"r{os.getpid()}"), Progress()
    try:
        summary = asyncio.run(_run(lifecycle.up(names, options.masters, 0, progress), options))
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
    machines = [(Unfenced if options.no_fencing else Machine)(lab, name) for name in ("n1", "n2")]
    database.write_template(Path(f"{machines[0].folder}/root{TEMPLATE}"))
    nodes = {machine.name: DrivenNode(lab, machine) for machine in machines}
    trial, violation = Trial(lab, admin, nodes, options.seed), ""
    try:
        await trial.run(options.faults, options.failovers, options.min_copies)
        for machine in machines:
            assert "Oops" not in machine.console.read_text(errors="replace"), f"the kernel of {machine.name} crashed"
    except AssertionError as error:
        violation = str(error)
        await _keep_evidence(lab, trial, machines, results)
    else:
        shutil.rmtree(results)
    finally:
        for node in nodes.values():
            node.machine.power_off()
            await node.close()
        await admin.close()
    figures = {"commits": len(trial.history.commits), "seconds to mount": trial.failovers}
    return {"seed": options.seed, **trial.counts, **figures, "violation": violation}


async def _keep_evidence(lab: Lab, trial: Trial, machines: list[Machine], folder: Path) -> None:
    say(f"the logs are in {folder}")
    for master in lab.file.masters:
        shutil.copytree(lab.log(master, "any").parent, folder / master)
    for machine in machines:
        shutil.copy(machine.console, folder)
        if machine.is_on:
            state = await machine.shell("cat /proc/drbd; ps; dmesg; tail -n 100 /var/lib/pod.log")
            (folder / f"{machine.name}.state").write_text(state.stdout, errors="replace")
    (folder / "record").write_text(repr(await trial.record()))


if __name__ == "__main__":
    sys.exit(main())
