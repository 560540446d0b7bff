"""Random changes, faults and restarts against the real API server, controllers and scheduler, in virtual time.

Every round does harm for a while, then lets the cluster recover. Bounds are checked on every change in the store; after
the recovery everything must be as wanted, and neither the leader nor its successor may write anything.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections import Counter, deque
from collections.abc import Iterator
from typing import cast

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.document import Document
from master.apiserver.local_client import LocalClient
from master.auth import users
from master.controllers.main import run_controllers
from master.interface import Handlers
from master.scheduler.main import run_scheduler
from master.storage.entry import Entry
from tests.integration.control.evictions import BUDGETS, evict
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.workloads import JOBS, fail
from tests.property.master.workloads import models
from tests.property.master.workloads.link import Link
from tests.property.master.workloads.models import NODES, Workload, amount, live, serves
from tests.unit.master.cluster import CA, NAMESPACE

ROUNDS = 3
# Seconds without a write after which the cluster is at rest; longer than a delayed watch takes.
QUIET = 20


class Scenario:
    """One seed's cluster."""

    def __init__(self, world: ServedWorld, seed: int) -> None:
        self.world, self.rng = world, random.Random(seed)
        self.link = Link(world.server.handlers, random.Random(seed))
        # Consecutive seeds cover every kind.
        chosen = [models.KINDS[seed % len(models.KINDS)], *self.rng.choices(models.KINDS[:4], k=2)]
        workloads = [kind(world, f"{kind.kind.lower()}{number}", self.rng) for number, kind in enumerate(chosen)]
        self.workloads: dict[str, Workload] = {w.name: w for w in workloads}
        self.budgets: dict[str, Document] = {}
        self.seen: Counter[str] = Counter()
        self._violations: list[str] = []
        self._history: dict[str, deque[str]] = {name: deque(maxlen=15) for name in self.workloads}
        self._struck: set[str] = set()
        self._leader: list[asyncio.Task[None]] = []

    async def play(self) -> None:
        self.world.server.cacher.follow(resources.PODS, self._on_pod)
        self.world.server.cacher.follow(JOBS, self._on_job)
        try:
            await self.restart()
            for workload in self.workloads.values():
                await workload.create()
                await self._protect(workload)
            await self._recover()
            for _ in range(ROUNDS):
                await self._harm()
                await self._recover()
            await self.restart()
            await asyncio.sleep(QUIET)
            # Each leader reports once on a retained claim whose pod was scaled away before it had a node.
            writes = [w for w in self.link.writes if w != "create events/WaitForFirstConsumer"]
            assert not writes, f"a new leader writes: {writes}"
        finally:
            await self.crash()

    async def _protect(self, workload: Workload) -> None:
        if not isinstance(workload, models.Job | models.CronJob):
            rule = {self.rng.choice(["minAvailable", "maxUnavailable"]): self.rng.choice([1, 2, "50%"])}
            self.budgets[workload.name] = rule
            spec = {**rule, "selector": {"matchLabels": {"app": workload.name}}}
            await self.world.client.create(BUDGETS, {"metadata": {"name": workload.name}, "spec": spec}, NAMESPACE)

    async def _harm(self) -> None:
        self.link.loss = self.rng.choice([0.0, 0.05, 0.15])
        # Some faults only: every pod that a fault takes loosens the bound on availability for that round.
        faults = self.rng.sample([self.delete_pod, self.fail_pod, self.cut, self.drain, self.drain, self.crash], 2)
        for workload in self.workloads.values():
            await workload.change()
        for _ in range(self.rng.randint(6, 14)):
            await asyncio.sleep(8 * self.rng.random() ** 2)
            action = self.rng.choice([self.change, self.change, self.restart, *faults])
            self.seen[action.__name__] += 1
            await action()

    async def _recover(self) -> None:
        self.link.loss = 0.0
        self.world.agents.down.clear()
        for workload in self.workloads.values():
            await workload.repair()
        if not self._leader:
            await self.restart()
        for _ in range(1000 // QUIET):
            self.link.writes.clear()
            await asyncio.sleep(QUIET)
            assert not self._violations, self._violations[0]
            pending = [w for w in self.workloads.values() if not w.converged()]
            if not pending and not self.link.writes and self._budgets_settled():
                break
        else:
            raise AssertionError(f"never at rest: {[_describe(w) for w in pending]}, writes {self.link.writes[:5]}")
        for workload in self.workloads.values():
            workload.rest()

    def _budgets_settled(self) -> bool:
        for budget in self.world.client.all(BUDGETS):
            workload = self.workloads[budget["metadata"]["name"]]
            spare = max(0, workload.replicas - self._needed(workload, workload.replicas))
            if budget["status"].get("disruptedPods") or budget["status"]["disruptionsAllowed"] != spare:
                return False
        return True

    def _needed(self, workload: Workload, replicas: int) -> int:
        ((field, value),) = self.budgets[workload.name].items()
        count = math.ceil(amount(value, replicas))
        return count if field == "minAvailable" else max(0, replicas - count)

    # --- what happens

    async def change(self) -> None:
        await self.rng.choice(list(self.workloads.values())).change()

    async def crash(self) -> None:
        for task in self._leader:
            task.cancel()
        await asyncio.gather(*self._leader, return_exceptions=True)
        self._leader = []

    async def restart(self) -> None:
        await self.crash()
        client = LocalClient(cast(Handlers, self.link), users.CONTROLLERS)
        rng = random.Random(self.rng.random())
        context = ControllerContext(client, Informers(client), self.world.cluster, self.world.clock, rng)
        parts = (context.informers.run(), run_controllers(context, ca_pem=CA), run_scheduler(context))
        self._leader = [asyncio.create_task(part) for part in parts]

    async def cut(self) -> None:
        node = self.rng.choice(NODES)
        self.world.agents.down ^= {node}
        for workload in self.workloads.values():
            if isinstance(workload, models.DaemonSet):
                workload.lost.add(node)  # its rollout leaves a lost node out of the count
                workload.fewest = len(set(NODES) - workload.lost)

    async def delete_pod(self) -> None:
        for pod in self._victims(1):
            self._struck.add(pod["metadata"]["uid"])
            with contextlib.suppress(StatusError):
                await self.world.client.delete(resources.PODS, pod["metadata"]["name"], NAMESPACE)

    async def fail_pod(self) -> None:
        for pod in self._victims(1):
            with contextlib.suppress(StatusError):
                await fail(self.world, pod["metadata"]["name"])

    async def drain(self) -> None:
        async def one(name: str) -> None:
            try:
                await evict(self.world, name)
            except StatusError as error:
                assert error.code in (404, 429), error
                self.seen["evictions refused"] += 1

        await asyncio.gather(*(one(pod["metadata"]["name"]) for pod in self._victims(8)))

    def _victims(self, most: int) -> list[Document]:
        pods = [p for w in self.workloads.values() for p in w.pods.values() if live(p)]
        return self.rng.sample(pods, min(most, len(pods)))

    # --- what the store sees

    def _on_pod(self, before: Entry | None, after: Entry | None) -> None:
        old, new = (entry.document() if entry is not None else None for entry in (before, after))
        pod = new or old
        assert pod is not None
        uid, workload = pod["metadata"]["uid"], self.workloads[pod["metadata"]["labels"]["app"]]
        workload.pods[uid] = pod
        if new is None:
            del workload.pods[uid]
        self.seen["pod changes"] += 1
        self._history[workload.name].append(f"{self.world.clock.monotonic():.2f} {_line(pod)} gone={new is None}")
        with self._checking(workload):
            if serves(old) and not serves(new):
                why = next((c["reason"] for c in pod["status"]["conditions"] if c["type"] == "DisruptionTarget"), "")
                if why or uid in self._struck or "deletionTimestamp" not in pod["metadata"]:
                    workload.lost.add(uid)
                if why == "EvictionByEvictionAPI":
                    self.seen["evictions of serving pods"] += 1
                    left = sum(map(serves, workload.pods.values()))
                    assert left >= self._needed(workload, workload.fewest), f"breaks {self.budgets[workload.name]}"
            workload.check(old, new)

    def _on_job(self, before: Entry | None, after: Entry | None) -> None:
        if before is None and after is not None:
            workload = self.workloads.get(after.labels.get("app", ""))
            if isinstance(workload, models.CronJob):
                with self._checking(workload):
                    workload.check_job(after.name)

    @contextlib.contextmanager
    def _checking(self, workload: Workload) -> Iterator[None]:
        """Listeners run inside the API server, which an exception would bring down."""
        try:
            yield
        except AssertionError as error:
            self._violations.append("\n  ".join((f"{error}: {_describe(workload)}", *self._history[workload.name])))


def _describe(workload: Workload) -> str:
    spec = {key: value for key, value in workload.spec.items() if "emplate" not in key and key != "selector"}
    return f"{workload.name} wants {workload.image} {spec}, has {list(map(_line, workload.pods.values()))}"


def _line(pod: Document) -> str:
    state = (
        "serving" if serves(pod) else "deleted" if "deletionTimestamp" in pod["metadata"] else pod["status"]["phase"]
    )
    return f"{pod['metadata']['name']} {models.image_of(pod)} {pod['spec'].get('nodeName')} {state}"


async def play(seed: int) -> Counter[str]:
    """Play one seed in virtual time; returns how often what happened."""
    random.seed(seed)  # the informers' jitter
    async with serving(len(NODES)) as world:
        scenario = Scenario(world, seed)
        await scenario.play()
        return scenario.seen
