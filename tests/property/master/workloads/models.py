"""Random workloads of every kind, each with what Kubernetes promises for it. Shares no code with the controllers."""

from __future__ import annotations

import math
import random
from abc import ABC, abstractmethod
from typing import Any, ClassVar

from kybern.client.interface import Propagation
from kybern.document import Document
from tests.integration.control.served import ServedWorld
from tests.integration.control.workloads import JOBS, kind, template
from tests.unit.master.cluster import IMAGE_THAT_FAILS, NAMESPACE, is_ready

NODES = ("n1", "n2", "n3", "n4")
CLAIMS = kind("PersistentVolumeClaim")
INDEX = "batch.kubernetes.io/job-completion-index"


def ended(pod: Document) -> bool:
    return pod["status"].get("phase") in ("Succeeded", "Failed")


def live(pod: Document) -> bool:
    return "deletionTimestamp" not in pod["metadata"] and not ended(pod)


def serves(pod: Document | None) -> bool:
    return pod is not None and live(pod) and is_ready(pod)


def image_of(pod: Document) -> str:
    return str(pod["spec"]["containers"][0]["image"])


def number_of(item: Document) -> int:
    return int(item["metadata"]["name"].rpartition("-")[2])


def amount(value: int | str, of: int) -> float:
    return value if isinstance(value, int) else int(value[:-1]) * of / 100


class Workload(ABC):
    """One workload, and its pods as the store has them.

    A controller may act on any spec that the workload had since the cluster was last at rest, so the bounds that are
    checked are the widest of those specs.
    """

    kind: ClassVar[str]

    def __init__(self, world: ServedWorld, name: str, rng: random.Random) -> None:
        self.world, self.name, self.rng = world, name, rng
        self.pods: dict[str, Document] = {}
        self.replicas, self.image = rng.randint(2, 6), "v1"
        self.spec = self.draw()
        self.floor, self.ceiling, self.fewest = 0, self.bounds()[1], self.replicas
        # Uids of serving pods that faults and evictions took, which no controller answers for.
        self.lost: set[str] = set()

    @abstractmethod
    def draw(self) -> Document:
        """A random spec."""

    def bounds(self) -> tuple[int, int]:
        """The fewest serving pods and the most live ones under the present spec."""
        return self.replicas, self.replicas

    def common(self) -> Document:
        selector, seconds = {"matchLabels": {"app": self.name}}, self.rng.choice([0, 0, 3])
        return {"selector": selector, "template": template(app=self.name), "minReadySeconds": seconds}

    @property
    def status(self) -> Document:
        return (self.world.client.read(kind(self.kind), self.name, NAMESPACE) or {}).get("status") or {}

    async def create(self) -> None:
        await self.world.client.create(kind(self.kind), {"metadata": {"name": self.name}, "spec": self.spec}, NAMESPACE)

    async def patch(self, **spec: Any) -> None:
        floor, ceiling = self.bounds()
        self.floor, self.ceiling = min(self.floor, floor), max(self.ceiling, ceiling)
        self.fewest = min(self.fewest, self.replicas)
        self.spec.update(spec)
        await self.world.client.patch(kind(self.kind), self.name, {"spec": spec}, NAMESPACE)

    async def change(self) -> None:
        """What a user might do next."""
        self.replicas = self.rng.randint(0, 7)
        await self.patch(replicas=self.replicas)

    async def roll(self) -> None:
        self.image = self.rng.choice(["v1", "v2", "v3", "v4", IMAGE_THAT_FAILS])
        await self.patch(template=template(self.image, self.name))

    async def repair(self) -> None:
        """Undo whatever keeps it from coming to rest."""
        while self.image == IMAGE_THAT_FAILS:
            await self.roll()

    def rest(self) -> None:
        """The cluster is at rest: from here on, only the present spec counts."""
        self.floor, self.ceiling = self.bounds()
        self.fewest = self.replicas
        self.lost.clear()

    def check(self, old: Document | None, new: Document | None) -> None:
        """Assert what must hold after every single change of a pod."""
        if old is None:
            assert sum(map(live, self.pods.values())) <= self.ceiling, f"more than {self.ceiling} pods"
        elif serves(old) and not serves(new):
            serving = {uid for uid, pod in self.pods.items() if serves(pod)}
            assert len(serving) + len(self.lost) >= self.floor, f"fewer than {self.floor} pods serve"

    def converged(self) -> bool:
        return self.all_serve() and self.status.get("availableReplicas", 0) == self.replicas

    def all_serve(self) -> bool:
        return len(self.running()) == self.replicas and all(map(serves, self.running()))

    def running(self) -> list[Document]:
        return [p for p in self.pods.values() if not ended(p)]

    def updated(self) -> bool:
        return all(image_of(p) == self.image for p in self.running())


class ReplicaSet(Workload):
    kind = "ReplicaSet"

    def draw(self) -> Document:
        return {**self.common(), "replicas": self.replicas}


class ReplicationController(ReplicaSet):
    kind = "ReplicationController"

    def draw(self) -> Document:
        return {**super().draw(), "selector": {"app": self.name}}


class Rolling(Workload):
    """Is scaled and gets new templates."""

    scaled = rolled = False

    async def change(self) -> None:
        scale = self.rng.random() < 0.25
        self.scaled, self.rolled = self.scaled or scale, self.rolled or not scale
        if self.scaled and self.rolled:
            # Scaling in the middle of a rollout goes by shares or by ordinals, whichever pods happen to serve.
            self.floor = 0
        await (super().change() if scale else self.roll())

    def rest(self) -> None:
        super().rest()
        self.scaled = self.rolled = False


class Deployment(Rolling):
    kind = "Deployment"

    def draw(self) -> Document:
        surge, unavailable = self.rng.choice([(1, 0), (0, 1), (2, 1), ("25%", "25%"), ("50%", 0), (0, "40%")])
        rolling = {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}
        strategy = {"type": "Recreate"} if self.rng.random() < 0.2 else rolling
        return {**self.common(), "replicas": self.replicas, "strategy": strategy, "revisionHistoryLimit": 1}

    def bounds(self) -> tuple[int, int]:
        rolling = self.spec["strategy"].get("rollingUpdate")
        if rolling is None:
            return 0, self.replicas
        surge = math.ceil(amount(rolling["maxSurge"], self.replicas))
        unavailable = int(amount(rolling["maxUnavailable"], self.replicas)) or int(not surge)
        return self.replicas - unavailable, self.replicas + surge

    def check(self, old: Document | None, new: Document | None) -> None:
        super().check(old, new)
        if "rollingUpdate" not in self.spec["strategy"]:
            assert len({image_of(p) for p in self.pods.values() if not ended(p)}) <= 1, "two versions at once"

    def converged(self) -> bool:
        return super().converged() and self.updated() and self.world.rolled_out(self.name)


class StatefulSet(Rolling):
    kind = "StatefulSet"

    def draw(self) -> Document:
        choice = self.rng.choice
        self.start = choice([0, 0, 3])
        self.unavailable: Any = choice([1, 1, 2, "50%"])
        self.when_scaled = choice(["Retain", "Delete"])
        # Uids of the claims that must survive, by ordinal.
        self.kept: dict[int, str] = {}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        return {
            **self.common(),
            "replicas": self.replicas,
            "ordinals": {"start": self.start},
            "podManagementPolicy": choice(["OrderedReady", "Parallel"]),
            "updateStrategy": {"rollingUpdate": {"maxUnavailable": self.unavailable}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": self.when_scaled, "whenDeleted": "Delete"},
        }

    def bounds(self) -> tuple[int, int]:
        return self.replicas - max(1, int(amount(self.unavailable, self.replicas))), self.replicas

    def claims(self) -> dict[int, str]:
        mine = (c for c in self.world.client.all(CLAIMS) if c["metadata"]["labels"]["app"] == self.name)
        return {number_of(c): c["metadata"]["uid"] for c in mine}

    async def change(self) -> None:
        if self.rng.random() < 0.2:
            await self.patch(updateStrategy={"rollingUpdate": {"partition": self.rng.randint(0, 4)}})
        await super().change()
        if self.when_scaled == "Delete":
            self.kept = {n: uid for n, uid in self.kept.items() if n < self.start + self.replicas}

    async def repair(self) -> None:
        await super().repair()
        await self.patch(updateStrategy={"rollingUpdate": {"partition": 0}})

    def rest(self) -> None:
        super().rest()
        assert self.kept.items() <= self.claims().items(), f"{self.name} has lost data"
        self.kept = self.claims()

    def check(self, old: Document | None, new: Document | None) -> None:
        super().check(old, new)
        if old is not None and new is None and not ended(old):
            assert old["spec"].get("nodeName") not in self.world.agents.down, "a name is free while its pod may run"

    def converged(self) -> bool:
        ordinals = set(range(self.start, self.start + self.replicas))
        return (
            super().converged()
            and self.updated()
            and set(map(number_of, self.pods.values())) == ordinals
            and self.status.get("currentRevision") == self.status.get("updateRevision")
        )


class DaemonSet(Workload):
    kind = "DaemonSet"

    def draw(self) -> Document:
        self.replicas = len(NODES)
        surge, unavailable = self.rng.choice([(0, 1), (0, "40%"), (1, 0), ("40%", 0)])
        rolling = {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}
        return {**self.common(), "updateStrategy": rolling}

    def bounds(self) -> tuple[int, int]:
        rolling = self.spec["updateStrategy"]["rollingUpdate"]
        unavailable, surge = (math.ceil(amount(rolling[k], self.replicas)) for k in ("maxUnavailable", "maxSurge"))
        return self.replicas - unavailable, self.replicas + surge

    async def change(self) -> None:
        await self.roll()

    def converged(self) -> bool:
        return (
            self.all_serve()
            and self.updated()
            and {p["spec"]["nodeName"] for p in self.pods.values()} == set(NODES)
            and self.status.get("numberAvailable") == self.status.get("updatedNumberScheduled") == len(NODES)
        )


class Job(Workload):
    """`replicas` is its parallelism. A finished one is deleted and created again under its name."""

    kind = "Job"

    def draw(self) -> Document:
        self.succeeded: set[str] = set()
        self.stopped = False
        indexed: Document = {"completionMode": "Indexed"}
        return {
            **self.rng.choice([{}, indexed, {**indexed, "backoffLimitPerIndex": 100}]),
            "parallelism": self.replicas,
            "completions": self.rng.randint(4, 12),
            "backoffLimit": 1000,
            "podReplacementPolicy": self.rng.choice(["Failed", "TerminatingOrFailed"]),
            "template": template("ends", self.name, restartPolicy="Never"),
        }

    def bounds(self) -> tuple[int, int]:
        return 0, self.replicas

    async def change(self) -> None:
        if self.converged():
            await self.world.client.delete(JOBS, self.name, NAMESPACE, propagation=Propagation.BACKGROUND)
            self.spec = self.draw()
            await self.create()
        else:
            self.replicas, self.stopped = self.rng.randint(1, 4), True
            await self.patch(parallelism=self.replicas, suspend=self.rng.random() < 0.5)

    async def repair(self) -> None:
        await self.patch(suspend=False)

    def check(self, old: Document | None, new: Document | None) -> None:
        super().check(old, new)
        if old is not None and new is not None and not ended(old) and new["status"]["phase"] == "Succeeded":
            self.succeeded.add(new["metadata"]["uid"])
        busy = [p["metadata"]["labels"].get(INDEX, uid) for uid, p in self.pods.items() if live(p)]
        assert len(busy) == len(set(busy)), "an index runs twice"

    def rest(self) -> None:
        super().rest()
        assert self.status["succeeded"] == self.spec["completions"] <= len(self.succeeded), f"{self.name} miscounts"
        # A pod that succeeds while it is being stopped is not counted.
        assert self.stopped or len(self.succeeded) == self.spec["completions"], f"{self.name} did work twice"

    def converged(self) -> bool:
        done = all(ended(p) and not p["metadata"].get("finalizers") for p in self.pods.values())
        return done and "completionTime" in self.status


class CronJob(Workload):
    """Runs while there are faults, and is suspended for the cluster to come to rest."""

    kind = "CronJob"

    def draw(self) -> Document:
        self.started: set[str] = set()
        pods = template("ends", self.name, restartPolicy="Never")
        return {
            "schedule": "* * * * *",
            "concurrencyPolicy": self.rng.choice(["Allow", "Forbid", "Replace"]),
            "successfulJobsHistoryLimit": self.rng.randint(0, 1),
            "jobTemplate": {"metadata": pods["metadata"], "spec": {"completions": 3, "template": pods}},
        }

    def bounds(self) -> tuple[int, int]:
        return 0, 1 if self.spec["concurrencyPolicy"] == "Forbid" else 100

    async def change(self) -> None:
        await self.patch(suspend=False)

    async def repair(self) -> None:
        await self.patch(suspend=True)

    def check_job(self, name: str) -> None:
        assert name not in self.started, f"{name} is started twice"
        self.started.add(name)

    def converged(self) -> bool:
        jobs = {j["metadata"]["name"]: j for j in self.world.client.all(JOBS) if j["metadata"]["name"] in self.started}
        return (
            not self.status.get("active")
            and len(jobs) <= self.spec["successfulJobsHistoryLimit"]
            and all("completionTime" in j.get("status", {}) for j in jobs.values())
            and all(p["metadata"]["labels"]["job-name"] in jobs for p in self.pods.values())
        )


KINDS = (Deployment, StatefulSet, DaemonSet, Job, CronJob, ReplicaSet, ReplicationController)
