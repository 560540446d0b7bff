"""An idle node: CPU and memory of `kybern-node` with 50 pods behind a Service, each probed over HTTP every 10 s.

Every master asks the node for statistics, so their number counts. The runtime's daemons are reported beside the agent.

    python -m bench.idle_node [--pods 50] [--seconds 120] [--runtime containerd] [--masters 3]
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import time
from pathlib import Path

from bench import plain_errors, report
from bench.pods.ours import Kybern
from bench.pods.side import NAME
from bench.pods.usage import cpu_seconds
from kybern.api import resources
from lab.cluster import lifecycle, state
from lab.cluster.daemons import daemons_of
from lab.cluster.state import Lab
from lab.host.names import Names
from lab.progress import Progress

NODE = "n1"
# Seconds until the last pods are ready and their events are written.
SETTLE = 20.0


async def start(lab: Lab, pods: int) -> None:
    """Start the pods and wait until they run."""
    labels = {"app": NAME}
    container = {"name": "main", "image": "kybern/hello:1", "readinessProbe": {"httpGet": {"port": 8080}}}
    template = {
        "metadata": {"labels": labels},
        "spec": {"containers": [container], "tolerations": [{"operator": "Exists"}]},
    }
    specs = (
        (resources.SERVICES, {"selector": labels, "ports": [{"port": 8080}]}),
        (resources.DEPLOYMENTS, {"replicas": pods, "selector": {"matchLabels": labels}, "template": template}),
    )
    async with Kybern(NAME, lab).watching() as cluster:
        for resource, spec in specs:
            await cluster.client.create(resource, {"metadata": {"name": NAME}, "spec": spec}, "default")
        await cluster.until_running(pods)


def measure(lab: Lab, seconds: float) -> None:
    """Watch the node's daemons for a while."""
    time.sleep(SETTLE)
    before = {daemon: cpu_seconds(lab, NODE, daemon) for daemon in daemons_of(lab, NODE)}
    time.sleep(seconds)
    for daemon, used in before.items():
        process = lab.process(NODE, daemon)
        report(f"idle_{daemon}_cpu", 100 * (cpu_seconds(lab, NODE, daemon) - used) / seconds, "% of a core")
        if process is not None:
            peak = int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024
            report(f"idle_{daemon}_memory", process.memory / 1e6, "MB")
            report(f"idle_{daemon}_memory_peak", peak / 1e6, "MB")


def main() -> None:
    """Bring a lab up, measure, and take it down."""
    parser = argparse.ArgumentParser(description="Measure what an idle node uses.")
    parser.add_argument("--pods", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=120.0)
    parser.add_argument("--masters", type=int, default=3)
    parser.add_argument("--runtime", choices=state.KNOWN_RUNTIMES, default=state.DOCKER)
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("bench.idle_node: the lab needs root")
    names, progress = Names("bench-idle"), Progress()
    try:
        lab = lifecycle.up(names, arguments.masters, 1, progress, runtime=arguments.runtime)
        asyncio.run(start(lab, arguments.pods))
        measure(lab, arguments.seconds)
    finally:
        lifecycle.down(names, progress)


if __name__ == "__main__":
    with plain_errors():
        main()
