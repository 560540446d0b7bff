"""How many pods a second the scheduler decides on, and brings from a client to the store.

Prints one JSON line per figure: `name`, `value`, `unit`, and `ratio` where there is something to compare with.

- `inside`: decisions per second of CPU, next to the same decision made node by node in plain Python
- `owners`: the same with 3,000 workloads that keep their pods apart
- `preemption`: the same when lesser pods have to go first
- `api`: 10,000 pods are created through the API server's handlers and bound, per second on the clock: authorization,
  admission, watch cache, informers, queue, binding and events, with the store in memory
- `store`: the same with three Raft members on this machine as the store
- `masters`: the same, but the pods are created through a second master, in its own process

Every pod is then checked by rules that know nothing of the scheduler's arrays.
Run with `python -m bench.scheduler [NODES] [--only PART ...]`.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import random
import statistics
import tempfile
import time
import tracemalloc
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import Any

import msgspec
import uvloop

from bench import plain_errors
from bench.store import cluster as stores
from kybern.api import resources
from kybern.api.types import Node, Pod, decode
from kybern.client import kinds
from kybern.client.controller import ControllerContext
from kybern.client.etcd import EtcdClient
from kybern.client.informer import Informers
from kybern.client.memory_store import MemoryStore
from kybern.client.store import StoreClient, prefix_end
from kybern.config.models import Cluster, Tls
from kybern.daemon import tune_gc
from kybern.document import Document
from master.apiserver.bootstrap.controller import BootstrapController
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.interface import User
from master.scheduler.plugins.base import Handle
from master.scheduler.pods import PodInfo, compile_pod
from master.scheduler.profile import Refusal, standard
from master.scheduler.scheduler import Scheduler
from master.scheduler.snapshot import Snapshot
from tests.property.master.checker import Books

ROUNDS = 5
PER_ROUND = 1000
PLAIN_PER_ROUND = 5
OWNERS = 3000
OWNED = 10_000
PREEMPTORS = 500
CREATED = 10_000
CREATORS = 512

HOSTNAME = "kubernetes.io/hostname"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
ADMIN = User("kubernetes-admin", ("system:masters",))
CLUSTER = Cluster(pod_cidr="10.0.0.0/9", service_cidr="10.200.0.0/16", dns_address="10.200.0.10")
TIMEOUT = 600


def node_documents(count: int, cpu: str = "32") -> list[Document]:
    """Nodes of one size in three zones."""
    have = {"cpu": cpu, "memory": "128Gi", "pods": "110", "ephemeral-storage": "500Gi"}
    ready = [{"type": "Ready", "status": "True"}]
    return [
        {
            "metadata": {"name": f"n{n}", "labels": {HOSTNAME: f"n{n}", "zone": "abc"[n % 3]}},
            "spec": {"podCIDR": f"10.{n // 256}.{n % 256}.0/24"},
            "status": {"allocatable": have, "capacity": have, "conditions": ready},
        }
        for n in range(count)
    ]


def pod_documents(name: str, count: int, **spec: Any) -> list[Document]:
    """Pods as one ReplicaSet makes them."""
    requests = {"cpu": "100m", "memory": "128Mi"}
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name, "uid": name, "controller": True}
    return [
        {
            "metadata": {
                "name": f"{name}-{number}",
                "namespace": "default",
                "uid": f"{name}-{number}",
                "labels": {"app": name},
                "ownerReferences": [owner],
            },
            "spec": {"containers": [{"name": "c", "image": "app", "resources": {"requests": requests}}], **spec},
        }
        for number in range(count)
    ]


def compiled(documents: Sequence[Document]) -> list[PodInfo]:
    """Pods as the scheduler has them."""
    return [compile_pod(decode(msgspec.json.encode(d), Pod), lambda _: frozenset()) for d in documents]


def filled(nodes: Sequence[Document]) -> Snapshot:
    """A snapshot with nodes."""
    snapshot = Snapshot()
    for document in nodes:
        snapshot.set_node(decode(msgspec.json.encode(document), Node))
    return snapshot


def apart(name: str) -> Document:
    """Affinity that keeps the pods of an app on nodes of their own."""
    term = {"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"app": name}}}
    return {"podAntiAffinity": {REQUIRED: [term]}}


class Plain:
    """Fit, least allocated, balanced and spread by owner, one node after the other."""

    def __init__(self, count: int) -> None:
        self.nodes: list[dict[str, Any]] = [
            {"name": f"n{n}", "free": {"cpu": 32000, "memory": 128 * 2**30, "pods": 110}, "owners": {}}
            for n in range(count)
        ]

    def decide(self, pod: PodInfo) -> None:
        """Choose a node and place the pod there."""
        best, points = None, -1.0
        for node in self.nodes:
            free: dict[str, int] = node["free"]
            if any(free[name] < amount for name, amount in pod.requests.items()):
                continue
            cpu = 1 - (free["cpu"] - pod.requests["cpu"]) / 32000
            memory = 1 - (free["memory"] - pod.requests["memory"]) / (128 * 2**30)
            siblings: int = node["owners"].get(pod.owner, 0)
            score = 100 - 50 * (cpu + memory) + 100 - 50 * abs(cpu - memory) - 200 * siblings
            if score > points or best is None:
                best, points = node, score
        if best is not None:
            for name, amount in pod.requests.items():
                best["free"][name] -= amount
            best["owners"][pod.owner] = best["owners"].get(pod.owner, 0) + 1


def rate(work: Callable[[], int]) -> float:
    """Decisions per second of CPU."""
    began = time.process_time()
    done = work()
    return done / (time.process_time() - began)


def schedule(pods: Sequence[PodInfo], snapshot: Snapshot, seed: int) -> int:
    """Place pods one after the other; how many found a node."""
    profile, placed = standard(Handle(rng=random.Random(seed))), 0
    for pod in pods:
        choice = profile.decide(pod, snapshot)
        if not isinstance(choice, Refusal):
            snapshot.place(pod, choice)
            placed += 1
    return placed


def placements(snapshot: Snapshot, pods: Iterable[Document]) -> list[tuple[Document, str | None]]:
    """Each pod with its node."""
    return [(pod, snapshot.node_of(pod["metadata"]["uid"])) for pod in pods]


def check(nodes: Sequence[Document], placed: Iterable[tuple[Document, str | None]]) -> None:
    """Replay every placement against the documentation's rules.

    Only the zone spread looks beyond one node here, so each node has its own books and zones are counted separately.

    Raises:
        AssertionError: a pod has no node, or one where it does not fit.
    """
    books = {n["metadata"]["name"]: Books({n["metadata"]["name"]: n}) for n in nodes}
    zones = Counter({n["metadata"]["labels"]["zone"]: 0 for n in nodes})
    for pod, at in placed:
        name = pod["metadata"]["name"]
        if not at:
            raise AssertionError(f"{name} has no node")
        node = books[at].nodes[at]
        trouble = books[at].trouble(pod, node)
        if "topologySpreadConstraints" in pod["spec"]:
            zones[node["metadata"]["labels"]["zone"]] += 1
        if trouble or max(zones.values()) - min(zones.values()) > 1:
            raise AssertionError(f"{name} does not fit on {at}: {trouble or 'spread'}")
        books[at].pods[name] = pod, at


def say(name: str, value: float, unit: str, ratio: float | None = None) -> None:
    """Print a figure."""
    more = {} if ratio is None else {"ratio": round(ratio, 1)}
    print(json.dumps({"name": f"scheduler/{name}", "value": round(value), "unit": unit, **more}), flush=True)


def inside(count: int) -> None:
    """Decisions of several sorts, next to plain Python."""
    spread = {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}
    zones = {**spread, "labelSelector": {"matchLabels": {"app": "zone-spread"}}}
    sorts: dict[str, Document] = {
        "plain": {},
        "node-selector": {"nodeSelector": {"zone": "a"}},
        "zone-spread": {"topologySpreadConstraints": [zones]},
        "anti": {"affinity": apart("anti")},
    }
    nodes = node_documents(count)
    rates: dict[str, list[float]] = {name: [] for name in (*sorts, "peer")}
    for number in range(ROUNDS):
        for name, spec in sorts.items():
            snapshot, documents = filled(nodes), pod_documents(name, min(PER_ROUND, count), **spec)
            pods = compiled(documents)
            rates[name].append(rate(lambda p=pods, s=snapshot, n=number: schedule(p, s, n)))  # type: ignore[misc]
            check(nodes, placements(snapshot, documents))
        plain, few = Plain(count), compiled(pod_documents("plain", PLAIN_PER_ROUND))
        rates["peer"].append(rate(lambda plain=plain, few=few: len([plain.decide(p) for p in few])))  # type: ignore[misc]
    peer = statistics.median(rates["peer"])
    for name in sorts:
        value = statistics.median(rates[name])
        say(f"{name}/{count}-nodes", value, "pods/s", value / peer)


def owners(count: int) -> None:
    """Many workloads that each keep their own pods apart."""
    nodes, documents = node_documents(count), []
    for number in range(OWNERS):
        name = f"w{number}"
        documents += pod_documents(name, OWNED // OWNERS + (number < OWNED % OWNERS), affinity=apart(name))
    pods, snapshot = compiled(documents), filled(nodes)
    say(f"{OWNERS}-apart/{count}-nodes", rate(lambda: schedule(pods, snapshot, 0)), "pods/s")
    check(nodes, placements(snapshot, documents))
    snapshot = filled(nodes)
    tracemalloc.start()
    schedule(pods, snapshot, 0)
    say(f"{OWNERS}-apart/memory", tracemalloc.get_traced_memory()[0] / 2**20, "MiB")
    tracemalloc.stop()


def preemption(count: int) -> None:
    """Pods that find every node full of lesser ones."""
    nodes = node_documents(count, cpu="4")
    snapshot, profile = filled(nodes), standard(Handle(rng=random.Random(0)))
    wide = {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}]}
    lesser = pod_documents("lesser", 4 * count, **wide)
    better = pod_documents("better", min(PREEMPTORS, count), priority=1000, **wide)
    for number, pod in enumerate(compiled(lesser)):
        snapshot.place(pod, f"n{number % count}")
    preemptor = compiled(better)

    def work() -> int:
        done = 0
        for pod in preemptor:
            choice = profile.decide(pod, snapshot)
            idea = profile.make_room(pod, snapshot) if isinstance(choice, Refusal) else None
            if idea is not None:
                for victim in idea.victims:
                    snapshot.remove(victim.uid)
                snapshot.place(pod, idea.node)
                done += 1
        return done

    say(f"preemption/{count}-nodes", rate(work), "pods/s")
    check(nodes, [*((pod, at) for pod, at in placements(snapshot, lesser) if at), *placements(snapshot, better)])


async def create_all(client: LocalClient, resource: resources.Resource, documents: Iterable[Document]) -> None:
    """Create objects, many at a time."""
    waiting = iter(documents)

    async def create() -> None:
        for document in waiting:
            await client.create(resource, document, document["metadata"].get("namespace", ""))

    await asyncio.gather(*(create() for _ in range(CREATORS)))


def new_pods(nodes: int) -> list[Document]:
    """The pods that a client creates in a cluster of this size."""
    documents = pod_documents("web", min(CREATED, 100 * nodes))
    for document in documents:
        del document["metadata"]["uid"]
    return documents


def second_master(address: str, tls: Tls, count: int, start: Barrier) -> None:
    """A master that does not lead: its API server creates the pods, and follows the store until it is killed."""

    async def serve() -> None:
        documents = new_pods(count)
        async with ApiServer(EtcdClient([address], tls), cluster=CLUSTER, rng=random.Random(2)) as server:
            await asyncio.to_thread(start.wait, TIMEOUT)
            await create_all(LocalClient(server.handlers, ADMIN), resources.PODS, documents)
            await asyncio.sleep(TIMEOUT)

    tune_gc()
    uvloop.run(serve())


async def through_the_api(name: str, store: StoreClient, count: int, start: Barrier | None = None) -> None:
    """Pods from a client's request to their binding in the store; with `start`, another process creates them."""
    nodes, documents = node_documents(count), new_pods(count)
    async with ApiServer(store, cluster=CLUSTER, rng=random.Random(1)) as server, asyncio.TaskGroup() as tasks:
        admin = LocalClient(server.handlers, ADMIN)
        await BootstrapController(admin, store, CLUSTER).make()
        await admin.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, "default")
        await create_all(admin, resources.NODES, nodes)
        informers = Informers(LocalClient(server.handlers, users.CONTROLLERS))
        scheduler = Scheduler(ControllerContext(LocalClient(server.handlers, users.SCHEDULER), informers))
        running = [tasks.create_task(informers.run()), tasks.create_task(scheduler.run())]
        await informers.synced()
        unbound, done = {d["metadata"]["name"] for d in documents}, asyncio.Event()

        def on_pod(_: Pod | None, new: Pod | None) -> None:
            if new is not None and new.spec.node_name:
                unbound.discard(new.name)
                if not unbound:
                    done.set()

        informers.of(kinds.PODS).on_change(on_pod)
        if start:
            await asyncio.to_thread(start.wait, TIMEOUT)
        began, used = time.monotonic(), time.process_time()
        if not start:
            await create_all(admin, resources.PODS, documents)
        await asyncio.wait_for(done.wait(), TIMEOUT)
        say(f"{name}/{count}-nodes", len(documents) / (time.monotonic() - began), "pods/s")
        say(f"{name}/master-cpu", 1e6 * (time.process_time() - used) / len(documents), "us/pod")
        for task in running:
            task.cancel()
        scheduler.close()
    stored = await stored_pods(store)
    check(nodes, ((pod, pod["spec"].get("nodeName")) for pod in stored))
    say(f"{name}/checked", len(stored), "pods")


async def stored_pods(store: StoreClient) -> list[Document]:
    """The pods as the store itself has them."""
    start = prefix = b"/registry/pods/"
    documents: list[Document] = []
    while items := (await store.range(start, prefix_end(prefix), limit=500)).items:
        documents += [json.loads(item.value) for item in items]
        start = items[-1].key + b"\0"
    return documents


async def in_memory(count: int) -> None:
    """Through the API, with the store in this process."""
    store = MemoryStore()
    await through_the_api("through-the-api", store, count)
    await store.close()


async def with_the_store(count: int, *, two_masters: bool = False) -> None:
    """Through the API, with three members of the real store."""
    with tempfile.TemporaryDirectory() as folder:
        tls = stores.certificates(Path(folder))
        members = stores.Cluster("ours", Path(folder), tls)
        async with AsyncExitStack() as stack:
            stack.callback(members.stop)
            await members.start()
            address = members.clients[await members.leader()]
            store = EtcdClient([address], tls["client"])
            stack.push_async_callback(store.close)
            start = None
            if two_masters:
                context = multiprocessing.get_context("spawn")
                start = context.Barrier(2)
                other = context.Process(target=second_master, args=(address, tls["client"], count, start))
                other.start()
                stack.callback(other.kill)
            await through_the_api("two-masters" if two_masters else "with-the-store", store, count, start)


def main() -> None:
    """Measure and print."""
    parts: dict[str, Callable[[int], None]] = {
        "inside": inside,
        "owners": owners,
        "preemption": preemption,
        "api": lambda count: uvloop.run(in_memory(count)),
        "store": lambda count: uvloop.run(with_the_store(count)),
        "masters": lambda count: uvloop.run(with_the_store(count, two_masters=True)),
    }
    parser = argparse.ArgumentParser(description="How many pods a second the scheduler places.")
    parser.add_argument("nodes", type=int, nargs="?", default=5000)
    parser.add_argument("--only", nargs="+", choices=list(parts), default=list(parts))
    options = parser.parse_args()
    tune_gc()  # as a master does
    for name in options.only:
        parts[name](options.nodes)


if __name__ == "__main__":
    with plain_errors():
        main()
