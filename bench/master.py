"""Start-up time and memory of a real `kybern-master`: idle, and after an hour's worth of rollouts run back to back.

Store and master are processes on loopback; the nodes are simulated. Events live for an hour, so all of them are still
there at the end. Prints one JSON line per figure; `ratio` is to a Python process that only imports the libraries that
the master builds on. Run with `python -m bench.master`.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import msgspec
import uvloop

from bench import plain_errors
from bench.machinery import pod
from bench.store import cluster as stores
from kybern import atomic_file, pki
from kybern.api import resources
from kybern.api.types import Pod
from kybern.client.controller import ControllerContext
from kybern.client.etcd import EtcdClient
from kybern.client.events import EventRecorder
from kybern.client.grpc import GrpcClient
from kybern.client.informer import Informers
from kybern.client.store import prefix_end
from kybern.config.loading import dump
from kybern.config.models import Cluster, Logging, MasterConfig
from master.simulation.agents import Agents
from master.simulation.scenario import Duration, Pods
from tests.integration.apiserver.certificates import Certificates, free_address
from tests.unit.master.cluster import deployment, node

NODES = [f"n{number}" for number in range(10)]
APPS = 5
REPLICAS = 20
_FLOOR = """import aiohttp.web, cryptography.x509, grpc.aio, msgspec, numpy, os, signal, uvloop, yaml
open(os.environ["KYBERN_READY_FILE"], "w").close()
signal.pause()"""


class _ReportingAgents(Agents):
    """Also write the events of a real agent, for three containers."""

    async def run(self) -> None:
        self._recorders = {name: EventRecorder(self.client, self.name, self.clock, host=name) for name in NODES}
        await asyncio.gather(super().run(), *(recorder.run() for recorder in self._recorders.values()))

    async def _write(self, pod: Pod, status: dict[str, Any]) -> None:
        events = self._recorders[pod.spec.node_name]
        for name, reason in product(("init", "proxy", "web"), ("Pulled", "Created", "Started", "Killing")):
            events.record(pod, reason, f"{reason} container {name}", field_path=f"spec.containers{{{name}}}")
        await super()._write(pod, status)


def _say(name: str, value: float, unit: str, floor: float) -> None:
    line = {"name": name, "value": round(value, 2), "unit": unit, "ratio": round(value / floor, 2)}
    print(json.dumps(line), flush=True)


def _megabytes(pid: int) -> float:
    return stores.resident_bytes(pid) / 1e6


@contextlib.contextmanager
def _running(arguments: Sequence[str], ready: Path) -> Iterator[tuple[int, float]]:
    """Run Python; yields its process id and the seconds until it was ready."""
    began = time.monotonic()
    with subprocess.Popen([sys.executable, *arguments], env={**os.environ, "KYBERN_READY_FILE": str(ready)}) as process:
        try:
            while not ready.exists():
                if process.poll() is not None:
                    raise RuntimeError(f"{arguments} exited with {process.returncode}")
                time.sleep(0.01)
            yield process.pid, time.monotonic() - began
        finally:
            process.terminate()


async def _roll_out(client: GrpcClient, name: str, version: int) -> None:
    if version:
        patch = {"spec": {"template": {"metadata": {"labels": {"version": str(version)}}}}}
        await client.patch(resources.DEPLOYMENTS, name, patch, "default")
    else:
        document = deployment(name, REPLICAS)
        document["spec"]["template"]["spec"]["containers"] = pod()["spec"]["containers"]
        document["spec"]["template"]["spec"]["volumes"] = pod()["spec"].get("volumes", [])
        await client.create(resources.DEPLOYMENTS, document, "default")
        service = {"metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": [{"port": 80}]}}
        await client.create(resources.SERVICES, service, "default")
    while True:
        await asyncio.sleep(0.5)
        current = msgspec.json.decode(await client.get(resources.DEPLOYMENTS, name, "default"))
        status = current.get("status", {})
        counts = {status.get(field) for field in ("replicas", "updatedReplicas", "readyReplicas")}
        if status.get("observedGeneration") == current["metadata"]["generation"] and counts == {REPLICAS}:
            return


async def _settled_events(store: EtcdClient) -> int:
    """How many events are stored, once the agents have sent what they had queued."""
    prefix, before = b"/registry/events/", -1
    while (count := (await store.range(prefix, prefix_end(prefix), limit=1)).count) != before:
        before = count
        await asyncio.sleep(0.5)
    return count


async def _churn(client: GrpcClient, store: EtcdClient, events: int, pid: int, floor: float) -> None:
    for name in NODES:
        document = node(name, pki.utc_now(), cpu="640")
        document["status"]["allocatable"]["memory"] = "1Ti"
        await client.create(resources.NODES, document)
    informers = Informers(client)
    agents = _ReportingAgents(ControllerContext(client, informers), Pods(Duration(0), Duration(0)), seed=1)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(informers.run()), group.create_task(agents.run())]
        version = stored = 0
        while stored < events:
            async with asyncio.timeout(300):
                await asyncio.gather(*(_roll_out(client, f"app-{number}", version) for number in range(APPS)))
            stored = await _settled_events(store)
            # What `kubectl describe` asks.
            await client.list(resources.EVENTS, "default", fields="involvedObject.name=app-0")
            version += 1
            if version % 5 == 0 or stored >= events:
                _say(f"master-memory with {stored} events", _megabytes(pid), "MB", floor)
        for task in tasks:
            task.cancel()


@contextlib.asynccontextmanager
async def started(folder: Path) -> AsyncIterator[tuple[MasterConfig, int, float]]:
    """A store and a master; yields the master's configuration, its process id and the seconds until it was ready."""
    store = stores.Cluster("ours", folder, stores.certificates(folder))
    store.peers, store.clients = {"s1": store.peers["s1"]}, {"s1": store.clients["s1"]}
    (folder / "api").mkdir()
    tls = Certificates(folder / "api").issue("admin", "system:masters", server=True)
    atomic_file.write(folder / "sa.key", pki.new_private_key_pem())
    config = MasterConfig(
        name="m1",
        rest_address=free_address(),
        grpc_address=free_address(),
        store=[store.clients["s1"]],
        tls=tls,
        store_tls=store.tls["client"],
        client_tls=tls,
        service_account_key=folder / "sa.key",
        log=Logging(level="warning"),
        # The simulated nodes renew no Leases.
        cluster=Cluster(node_grace_period=3600, leader_lease=60),
    )
    (folder / "master.yaml").write_text(dump(config))
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(store.stop)
        store.launch("s1")
        await store.until_serving("s1")
        command = ["-m", "master.main", "--config", str(folder / "master.yaml")]
        yield config, *stack.enter_context(_running(command, folder / "ready"))


async def main(folder: Path, events: int) -> None:
    """Measure and print."""
    with _running(["-c", _FLOOR], folder / "floor") as (pid, floor_seconds):
        floor = _megabytes(pid)
    async with contextlib.AsyncExitStack() as stack:
        config, pid, seconds = await stack.enter_async_context(started(folder))
        _say("master-start", seconds, "s", floor_seconds)
        await asyncio.sleep(5)
        _say("master-memory idle", _megabytes(pid), "MB", floor)
        client = GrpcClient([config.grpc_address], config.tls)
        stack.push_async_callback(client.close)
        reader = EtcdClient(config.store, config.store_tls)
        stack.push_async_callback(reader.close)
        await _churn(client, reader, events, pid, floor)


if __name__ == "__main__":
    with plain_errors():
        parser = argparse.ArgumentParser(description=__doc__)
        parser.add_argument("--events", type=int, default=27_000, help="roll out until so many events are stored")
        with tempfile.TemporaryDirectory() as scratch:
            uvloop.run(main(Path(scratch), parser.parse_args().events))
