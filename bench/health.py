"""What the health checks cost: CPU time of a real master with many idle pods, with alerts off and on.

With alerts on, the master checks the whole cluster periodically. The nodes are simulated. `ratio` is to alerts off.

    python -m bench.health [--pods 10000] [--seconds 120]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import tempfile
from pathlib import Path

import msgspec
import uvloop
from aiohttp import web

from bench import plain_errors
from bench.master import started
from kybern import pki
from kybern.api import resources
from kybern.client.controller import ControllerContext
from kybern.client.grpc import GrpcClient
from kybern.client.informer import Informers
from kybern.config import settings
from master.simulation.agents import Agents
from master.simulation.scenario import Duration, Pods
from tests.unit.master.cluster import deployment, node

REPLICAS = 100
# Seconds for the last writes of the rollout, and for the first check.
SETTLE = 30.0


async def _fill(client: GrpcClient, count: int) -> None:
    """So many nodes, and as many Deployments with a Service each."""
    for number in range(count):
        await client.create(resources.NODES, node(f"n{number}", pki.utc_now(), cpu="640"))
    informers = Informers(client)
    agents = Agents(ControllerContext(client, informers), Pods(Duration(0), Duration(0)), seed=1)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(informers.run()), group.create_task(agents.run())]
        for name in (f"app-{number}" for number in range(count)):
            await client.create(resources.DEPLOYMENTS, deployment(name, REPLICAS), "default")
            service = {"metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": [{"port": 80}]}}
            await client.create(resources.SERVICES, service, "default")
        while await _ready(client) < count * REPLICAS:  # noqa: ASYNC110 - it polls another process
            await asyncio.sleep(2)
        for task in tasks:
            task.cancel()


async def _ready(client: GrpcClient) -> int:
    listed = await client.list(resources.DEPLOYMENTS)
    return sum(msgspec.json.decode(item).get("status", {}).get("readyReplicas", 0) for item in listed.items)


def _cpu_seconds(pid: int) -> float:
    """With that of its children, which send the messages."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


async def _percent(pid: int, seconds: float) -> float:
    await asyncio.sleep(SETTLE)
    before = _cpu_seconds(pid)
    await asyncio.sleep(seconds)
    return (_cpu_seconds(pid) - before) / seconds * 100


async def main(folder: Path, pods: int, seconds: float) -> None:
    """Measure and print."""
    paths: list[str] = []

    async def receive(request: web.BaseRequest) -> web.Response:
        paths.append(request.path)
        return web.Response()

    receiver = web.ServerRunner(web.Server(receive))
    await receiver.setup()
    await web.TCPSite(receiver, "127.0.0.1", 0).start()
    address = f"127.0.0.1:{receiver.addresses[0][1]}"
    async with started(folder) as (config, pid, _):
        client = GrpcClient([config.grpc_address], config.tls)
        await _fill(client, pods // REPLICAS)
        off = await _percent(pid, seconds)
        urls = {"hook": f"json://{address}/alert", "heartbeat": f"http://{address}/heartbeat"}
        await client.create(resources.SECRETS, {"metadata": {"name": "alerts"}, "stringData": urls}, "kube-system")
        stored = {"metadata": {"name": settings.NAME}, "data": {settings.KEY: "alerts: {secret: alerts}"}}
        await client.create(resources.CONFIG_MAPS, stored, "kube-system")
        on = await _percent(pid, seconds)
        await client.close()
    await receiver.cleanup()
    print(json.dumps({"name": "messages sent", "value": paths.count("/alert")}))
    if "/heartbeat" not in paths:
        raise RuntimeError("there was no heartbeat, so the checks have not run")
    for name, value in (("alerts off", off), ("alerts on", on)):
        line = {"name": f"{pods} pods, {name}", "value": round(value, 2), "unit": "% of a core"}
        print(json.dumps(line | {"ratio": round(value / off, 2)}), flush=True)


if __name__ == "__main__":
    with plain_errors():
        parser = argparse.ArgumentParser(description=__doc__)
        parser.add_argument("--pods", type=int, default=10_000)
        parser.add_argument("--seconds", type=float, default=120.0, help="of each measurement")
        options = parser.parse_args()
        with tempfile.TemporaryDirectory() as scratch:
            uvloop.run(main(Path(scratch), options.pods, options.seconds))
