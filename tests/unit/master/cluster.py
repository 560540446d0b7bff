"""A cluster in memory on virtual time: controllers, scheduler, and nodes whose agents do what agents do."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable
from datetime import datetime
from typing import Any

from kybern.api import resources, wellknown
from kybern.api.errors import StatusError
from kybern.api.helpers import conditions
from kybern.api.records.compose import docker_extras, finished_pods, image_facts, like_docker, restart_requests
from kybern.api.types import Node, Pod
from kybern.api.types.network import PORT_ERRORS
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.client import kinds
from kybern.client.controller import ControllerContext
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.client.interface import Client, Fence
from kybern.clock import LoopClock, rfc3339, rfc3339_micro
from kybern.config.models import Cluster
from kybern.document import Document
from master.controllers.main import run_controllers
from master.scheduler.main import run_scheduler
from tests.background import background

NAMESPACE = "default"
LEASES = "kube-node-lease"
SYSTEM_NAMESPACES = ("default", "kube-system", "kube-node-lease")
IMAGE_THAT_FAILS = "broken"
# Pods of these images end after a second.
ENDS = {"ends": "Succeeded", "dies": "Failed"}
CA = b"-----BEGIN CERTIFICATE-----\nnone\n-----END CERTIFICATE-----\n"


class Agents:
    """The agents of all nodes. A node in `down` is cut off: it neither renews nor acts, and its pods keep running.

    They renew real Leases and outlive every master; those of `master.simulation` do neither, to be fast.
    """

    def __init__(
        self, client: Client, clock: LoopClock, *, start: float = 1.0, stop: float = 1.0, renew: float = 2.0
    ) -> None:
        self.client = client
        self.clock = clock
        self.down: set[str] = set()
        self.start = start
        self.stop = stop
        self.renew = renew
        # By image: what the containers of those that never start wait for.
        self.waits: dict[str, Document] = {}
        # The waiting state with which they answer a pod that only inspects its image.
        self.inspection: Document = {"reason": image_facts.REASON, "message": "{}"}
        self._stopping: dict[str, float] = {}
        self._renewed: dict[str, float] = {}
        self._addresses = iter(range(1, 60000))
        self._informers = Informers(client)
        self._pods = self._informers.of(kinds.PODS)
        self._nodes = self._informers.of(kinds.NODES)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._informers.run())
            await self._informers.synced()
            while True:
                for node in list(self._nodes.all()):
                    if node.name not in self.down:
                        await self._sync(node)
                await asyncio.sleep(0.5)

    async def _sync(self, node: Node) -> None:
        with contextlib.suppress(StatusError):
            await self._renew(node)
        for pod in [p for p in self._pods.all() if p.spec.node_name == node.name]:
            with contextlib.suppress(StatusError):
                await self._sync_pod(pod)

    async def _renew(self, node: Node) -> None:
        last = self._renewed.get(node.name)
        is_due = last is None or self.clock.monotonic() - last >= self.renew
        if node.ready and not is_due:
            return
        now = self.clock.now()
        renewal = {"spec": {"holderIdentity": node.name, "leaseDurationSeconds": 8, "renewTime": rfc3339_micro(now)}}
        if last is None:
            lease = {"metadata": {"name": node.name}, **renewal}
            with contextlib.suppress(StatusError):
                await self.client.create(resources.LEASES, lease, LEASES)
        elif is_due:
            await self.client.patch(resources.LEASES, node.name, renewal, LEASES)
        if is_due:
            self._renewed[node.name] = self.clock.monotonic()
        if not node.ready:
            ready = {"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": rfc3339(now)}
            await self.client.patch(
                resources.NODES, node.name, {"status": {"conditions": [ready]}}, subresource="status"
            )

    async def _sync_pod(self, pod: Pod) -> None:
        now = self.clock.now()
        if pod.metadata.deletion_timestamp is not None:
            began = self._stopping.setdefault(pod.uid, self.clock.monotonic())
            if self.clock.monotonic() - began >= self.stop:
                if pod.metadata.finalizers and not pod.finished:
                    killed = {"status": {"phase": "Failed"}}
                    await self.client.patch(resources.PODS, pod.name, killed, pod.namespace, subresource="status")
                await self.client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid, grace_seconds=0)
            return
        if "inspectOnly" in pod.metadata.annotations.get(like_docker.ANNOTATION, ""):
            answer = {"containerStatuses": [waiting(c.name, c.image, self.inspection) for c in pod.spec.containers]}
            await self.client.patch(resources.PODS, pod.name, {"status": answer}, pod.namespace, subresource="status")
            return
        if restart_requests.is_pending(pod):
            await self._restart(pod)
            return
        created = pod.metadata.creation_timestamp
        assert created is not None
        phase = next((ENDS[c.image] for c in pod.spec.containers if c.image in ENDS), "")
        if phase:
            if not pod.finished and (now - created).total_seconds() >= self.start:
                patch: Document = {"status": {"phase": phase}}
                # Compose asks the containers whether they have run.
                if phase == "Succeeded" and LABEL_COMPOSE_PROJECT in pod.metadata.labels:
                    ended = {"imageID": "", "ready": False, "restartCount": 0, "state": {"terminated": {"exitCode": 0}}}
                    patch["status"]["containerStatuses"] = [
                        {"name": c.name, "image": c.image, **ended} for c in pod.spec.containers
                    ]
                await self.client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")
            return
        if any(c.image in self.waits for c in pod.spec.containers):
            if not pod.status.container_statuses:
                statuses = [waiting(c.name, c.image, self.waits[c.image]) for c in pod.spec.containers]
                stuck: Document = {"status": {"phase": "Pending", "containerStatuses": statuses}}
                await self.client.patch(resources.PODS, pod.name, stuck, pod.namespace, subresource="status")
            return
        broken = any(c.image == IMAGE_THAT_FAILS for c in pod.spec.containers)
        if pod.finished or pod.ready or broken or (now - created).total_seconds() < self.start:
            return
        others = [conditions.to_document(c) for c in pod.status.conditions if c.type != "Ready"]
        address = pod.status.pod_ip or f"10.244.{(number := next(self._addresses)) // 250}.{number % 250 + 1}"
        status = {
            "phase": "Running",
            "startTime": rfc3339(created),
            "podIP": address,
            "podIPs": [{"ip": address}],
            "containerStatuses": [running(c.name, c.image, now) | _run_of(pod, c.name) for c in pod.spec.containers],
            "conditions": [*others, {"type": "Ready", "status": "True", "lastTransitionTime": rfc3339(now)}],
        }
        await self.client.patch(resources.PODS, pod.name, {"status": status}, pod.namespace, subresource="status")

    async def _restart(self, pod: Pod) -> None:
        """The pod turns unready, then gets its next containers, and `_sync_pod` makes it ready again."""
        status: Document = {"conditions": [{"type": "Ready", "status": "False"}]}
        if not pod.ready:
            status["containerStatuses"] = [
                running(c.name, c.image, self.clock.now()) | _run_of(pod, c.name) | {"ready": False}
                for c in pod.spec.containers
            ]
        await self.client.patch(resources.PODS, pod.name, {"status": status}, pod.namespace, subresource="status")


def _run_of(pod: Pod, name: str) -> Document:
    """The id and the count of the run that a container of Compose is to have now."""
    if not like_docker.is_requested(pod):
        return {}
    before = next((each for each in pod.status.container_statuses if each.name == name), None)
    count = before.restart_count + (before.container_id in restart_requests.of_pod(pod).containers) if before else 0
    return {"containerID": f"fake://{pod.name}.{name}.{count}", "restartCount": count}


class World:
    """What a scenario sees and does."""

    def __init__(self, **agents: float) -> None:
        self.clock = LoopClock()
        self.client = FakeClient(self.clock)
        self.agents = Agents(self.client, self.clock, **agents)
        self.cluster = Cluster(default_toleration_seconds=10)
        for name in SYSTEM_NAMESPACES:
            self.client.put(
                resources.NAMESPACES,
                {"metadata": {"name": name}, "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}},
            )

    def add_node(self, name: str, *, cpu: str = "4", labels: dict[str, str] | None = None, **spec: Any) -> None:
        self.client.put(resources.NODES, node(name, self.clock.now(), cpu=cpu, labels=labels, **spec))

    @contextlib.asynccontextmanager
    async def leading(
        self, fence: Callable[[], Fence] | None = None, seed: int = 1
    ) -> AsyncIterator[ControllerContext]:
        """A reign: controllers and scheduler run until the block ends."""
        context = ControllerContext(
            self.client, Informers(self.client), self.cluster, self.clock, random.Random(seed), fence
        )
        async with background(run_controllers(context, ca_pem=CA), run_scheduler(context), context.informers.run()):
            yield context

    @contextlib.asynccontextmanager
    async def agents_running(self) -> AsyncIterator[None]:
        async with background(self.agents.run()):
            yield

    @contextlib.asynccontextmanager
    async def running(self, nodes: int = 2) -> AsyncIterator[None]:
        for number in range(1, nodes + 1):
            self.add_node(f"n{number}")
        async with self.agents_running(), self.leading():
            yield

    async def until(self, condition: Callable[[], bool], within: float = 120.0) -> float:
        """Wait (virtual time) until something holds; returns how long that took."""
        began = self.clock.monotonic()
        while not condition():
            assert self.clock.monotonic() - began < within, "this did not happen in time"
            await asyncio.sleep(0.1)
        return self.clock.monotonic() - began

    # --- reading

    def pods(self, **labels: str) -> list[Document]:
        """Pods that are neither deleted nor ended."""
        return [
            p
            for p in self.client.all(resources.PODS)
            if not p["metadata"].get("deletionTimestamp")
            and p.get("status", {}).get("phase") not in ("Failed", "Succeeded")
            and labels.items() <= p["metadata"].get("labels", {}).items()
        ]

    def ready(self, **labels: str) -> list[Document]:
        return [p for p in self.pods(**labels) if is_ready(p)]

    def deployment(self, name: str) -> Document:
        stored_deployment = self.client.read(resources.DEPLOYMENTS, name, NAMESPACE)
        assert stored_deployment is not None
        return stored_deployment

    def sets(self) -> dict[str, Document]:
        """ReplicaSets by the image of their template."""
        return {
            s["spec"]["template"]["spec"]["containers"][0]["image"]: s for s in self.client.all(resources.REPLICA_SETS)
        }

    def rolled_out(self, name: str) -> bool:
        """As `kubectl rollout status` judges."""
        stored_deployment = self.client.read(resources.DEPLOYMENTS, name, NAMESPACE)
        if stored_deployment is None:
            return False
        status, desired_replicas = stored_deployment.get("status", {}), stored_deployment["spec"]["replicas"]
        return bool(
            status.get("observedGeneration", 0) >= stored_deployment["metadata"]["generation"]
            and status.get("updatedReplicas", 0) == desired_replicas
            and status.get("replicas", 0) == status.get("updatedReplicas", 0)
            and status.get("availableReplicas", 0) == status.get("updatedReplicas", 0)
        )

    def events(self, reason: str) -> list[str]:
        return [e["message"] for e in self.client.all(resources.EVENTS) if e["reason"] == reason]


def running(name: str, image: str, now: datetime) -> Document:
    state = {"running": {"startedAt": rfc3339(now)}}
    return {"name": name, "image": image, "imageID": image, "ready": True, "restartCount": 0, "state": state}


def waiting(name: str, image: str, why: Document) -> Document:
    return {"name": name, "image": image, "imageID": "", "ready": False, "restartCount": 0, "state": {"waiting": why}}


def ready_condition(now: datetime) -> Document:
    moment = rfc3339(now)
    return {
        "type": "Ready",
        "status": "True",
        "reason": "KubeletReady",
        "message": "",
        "lastHeartbeatTime": moment,
        "lastTransitionTime": moment,
    }


def node(name: str, now: datetime, *, cpu: str = "4", labels: dict[str, str] | None = None, **spec: Any) -> Document:
    have = {"cpu": cpu, "memory": "8Gi", "pods": "110", "ephemeral-storage": "100Gi"}
    return {
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, **(labels or {})}},
        "spec": spec,
        "status": {
            "capacity": have,
            "allocatable": have,
            "conditions": [ready_condition(now)],
            "declaredFeatures": [
                PORT_ERRORS,
                wellknown.LOCAL_SOURCE_FEATURE,
                like_docker.FEATURE,
                docker_extras.FEATURE,
                finished_pods.FEATURE,
            ],
        },
    }


def is_ready(pod: Document) -> bool:
    return any(c["type"] == "Ready" and c["status"] == "True" for c in pod.get("status", {}).get("conditions", []))


def deployment(name: str = "web", replicas: int = 3, image: str = "v1", **spec: Any) -> Document:
    labels = {"app": name}
    return {
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [{"name": "c", "image": image}], "terminationGracePeriodSeconds": 30},
            },
            **spec,
        },
    }


def image_patch(image: str) -> Document:
    return {"spec": {"template": {"spec": {"containers": [{"name": "c", "image": image}]}}}}
