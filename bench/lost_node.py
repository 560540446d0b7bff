"""A lost machine and a slow one, on a lab of one master and two nodes with the default settings.

- `lost`: seconds from pulling a node's cable until its pods are ready on the other node
- `frozen`, `unplugged`: pods that a node loses when its agent is stopped, or its cable is out, for five seconds

Each fault strikes at its worst moment: a loss right after a heartbeat, which the master's reports give away,
and a pause right before one.

    python -m bench.lost_node [--rounds 3] [--only lost frozen unplugged]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import signal
import time
from collections.abc import Callable, Sequence

from bench import plain_errors, report
from bench.pods.ours import client_of, deployment
from bench.pods.side import TIMEOUT
from kybern.api import resources
from kybern.api.types import Pod
from kybern.client import kinds
from kybern.client.informer import Informers
from kybern.client.interface import Client
from kybern.config.addresses import split
from kybern.config.loading import load
from kybern.config.models import Cluster, MasterConfig
from lab.cluster import faults, lifecycle, state, teardown
from lab.cluster.state import Lab
from lab.host.names import Names
from lab.progress import Progress
from master.controllers.nodes.relay import Relay

REPLICAS = 4
VICTIM = "n1"
PAUSE = 5.0
FAULTS = ("lost", "frozen", "unplugged")


async def until(holds: Callable[[], object]) -> None:
    """Wait for something that the informers will show."""
    async with asyncio.timeout(TIMEOUT):
        while not holds():  # noqa: ASYNC110 - the condition spans several informers
            await asyncio.sleep(0.01)


class Trial:
    """A Deployment on both nodes, and what is done to one of them."""

    def __init__(self, lab: Lab, client: Client, informers: Informers) -> None:
        self._lab, self._client = lab, client
        self._pods, self._nodes = informers.of(kinds.PODS), informers.of(kinds.NODES)

    def _serving(self, *, on_victim: bool) -> list[Pod]:
        return [p for p in self._pods.all() if p.ready and not p.deleting and (p.spec.node_name == VICTIM) == on_victim]

    async def prepare(self) -> None:
        """Put half of the pods on the victim, and return just as it has sent a heartbeat."""
        await until(lambda: all(n.ready and not n.spec.taints for n in self._nodes.all()))
        await until(lambda: sum(p.ready for p in self._pods.all()) == len(self._pods) == REPLICAS)
        for pod in self._serving(on_victim=False)[REPLICAS // 2 :]:
            await self._client.delete(resources.PODS, pod.name, pod.namespace)
        await until(lambda: len(self._serving(on_victim=True)) == REPLICAS // 2)
        master = load(self._lab.etc(self._lab.file.masters[0]) / "master.yaml", MasterConfig)
        address = f"{self._lab.subnet.host(master.name)}:{split(master.grpc_address)[1]}"
        async with (
            asyncio.timeout(TIMEOUT),
            contextlib.aclosing(Relay(master.client_tls, []).reports(address)) as reports,
        ):
            # The first report has earlier heartbeats.
            await anext(reports)
            while VICTIM not in await anext(reports):  # noqa: ASYNC110 - the master is polled
                await asyncio.sleep(0.01)

    async def lose(self) -> float:
        """Seconds until all pods are ready on the other node."""
        began = time.monotonic()
        await asyncio.to_thread(faults.cut, self._lab, VICTIM)
        await until(lambda: len(self._serving(on_victim=False)) == REPLICAS)
        took = time.monotonic() - began
        await asyncio.to_thread(faults.heal, self._lab, VICTIM)
        return took

    async def pause(self, fault: str) -> int:
        """How many of the victim's pods a pause costs."""
        before = {p.uid for p in self._serving(on_victim=True)}
        await asyncio.sleep(Cluster().node_lease_interval - 0.15)
        for begin, seconds in ((True, PAUSE), (False, Cluster().node_grace_period / 2)):
            if fault == "frozen":
                faults.kill(self._lab, VICTIM, "node", signal.SIGSTOP if begin else signal.SIGCONT)
            else:
                await asyncio.to_thread(faults.cut if begin else faults.heal, self._lab, VICTIM)
            await asyncio.sleep(seconds)
        return len(before - {p.uid for p in self._serving(on_victim=True)})


async def measure(lab: Lab, chosen: Sequence[str]) -> None:
    """Print a figure for each fault."""
    client = client_of(lab)
    informers = Informers(client)
    trial, following = Trial(lab, client, informers), asyncio.create_task(informers.run())
    try:
        await until(lambda: [n.ready and not n.spec.taints for n in informers.of(kinds.NODES).all()] == [True, True])
        await client.create(resources.DEPLOYMENTS, deployment(REPLICAS), "default")
        for fault in chosen:
            await trial.prepare()
            if fault == "lost":
                report("node/lost", await trial.lose(), "s")
            else:
                report(f"node/{fault}", await trial.pause(fault), "pods lost")
    finally:
        following.cancel()
        await client.close()


def main() -> None:
    """Bring a lab up, measure, and take it down."""
    parser = argparse.ArgumentParser(description="What a lost machine and a slow one cost.")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=FAULTS, default=FAULTS)
    options = parser.parse_args()
    names, progress = Names("bench-lost"), Progress()
    try:
        asyncio.run(measure(lifecycle.up(names, 1, 2, progress), list(options.only) * options.rounds))
    finally:
        teardown.remove(names, state.folder_of(names.lab), progress.say)
        state.release(names)


if __name__ == "__main__":
    with plain_errors():
        main()
