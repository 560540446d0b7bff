"""An agent on virtual time, with the API, the runtime and the network in memory."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.records.nodes.node_findings import findings_of
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Node, Pod
from kybern.api.types.pods import Probe
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import LoopClock, run_virtual
from kybern.config.models import Cluster, NodeConfig, Tls
from kybern.config.models import FakeRuntime as FakeRuntimeConfig
from kybern.config.rules.thresholds import MEMORY, NODE_DISK
from kybern.findings import Finding
from kybern.problems import PROBLEMS, Problems
from node.agent.agent import Agent, AgentDependencies
from node.agent.eviction.manager import PodUsage, SignalObservation
from node.agent.network_gate import NetworkGate
from node.agent.nodestatus.claim_rules import Machine
from node.agent.prober.worker import ProbeResult
from node.disk.space import Space
from node.network.interface import FakePodNetwork
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import Container, ContainerState
from node.volumes.interface import run_inline
from node.volumes.trash_keeper import TrashKeeper

NODE = "n1"
SERVER = ["httpd"]


class FakeMounter:
    """Remembers what is mounted."""

    def __init__(self) -> None:
        self.mounted: dict[Path, tuple[int | None, int]] = {}
        self.sources: dict[Path, tuple[str, ...]] = {}

    def mount_tmpfs(self, path: Path, size_bytes: int | None, mode: int) -> None:
        self.mounted.setdefault(path, (size_bytes, mode))

    def mount(self, source: str, path: Path, kind: str, options: Sequence[str]) -> None:
        self.sources[path] = (source, kind, *options)

    def bind(self, source: Path, path: Path, *, slave: bool = False) -> None:
        self.sources[path] = (str(source.resolve()), "bind")

    def unmount_below(self, root: Path) -> None:
        self.mounted = {p: m for p, m in self.mounted.items() if p != root and root not in p.parents}


class FakeProber:
    """Answers by container name; yes unless told otherwise."""

    def __init__(self) -> None:
        self.bad: set[str] = set()
        self.asked: list[str] = []

    async def probe(self, probe: Probe, pod: Pod, spec: ContainerSpec, container_id: str, address: str) -> ProbeResult:
        self.asked.append(spec.name)
        return ProbeResult(spec.name not in self.bad, "" if spec.name not in self.bad else "no")


class FakeMeasure:
    """A node with enough of everything, and pods that use what they are said to."""

    def __init__(self) -> None:
        self.left = {MEMORY: SignalObservation(2**33, 2**34), NODE_DISK: SignalObservation(2**36, 2**37)}
        # By name of the pod: bytes of its container `main`, and of its volumes.
        self.used: dict[str, tuple[int, dict[str, int]]] = {}

    async def available(self) -> Mapping[str, SignalObservation]:
        return self.left

    async def space(self, _: Path) -> Space:
        return Space(1, self.left[NODE_DISK].free, self.left[NODE_DISK].total, 0, 0)

    async def memory(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        return [PodUsage(p, {"main": self.used.get(p.name, (0, {}))[0]}, {}) for p in pods]

    async def disk(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        return [
            PodUsage(p, {"main": self.used.get(p.name, (0, {}))[0]}, self.used.get(p.name, (0, {}))[1]) for p in pods
        ]

    inodes = disk
    pids = memory


class Bench:
    """One node."""

    def __init__(self, data_dir: Path, **config: Any) -> None:
        self.clock = LoopClock()
        self.client = FakeClient(self.clock)
        self.runtime = FakeRuntime(self.clock)
        self.network = FakePodNetwork()
        self.prober = FakeProber()
        self.mounter = FakeMounter()
        nothing = Path("none")
        self.config = NodeConfig(
            name=NODE,
            address="192.168.7.11",
            agent_address="192.168.7.11:10250",
            masters=[],
            tls=Tls(nothing, nothing, nothing),
            data_dir=data_dir,
            kubelet_dir=data_dir / "kubelet",
            runtime=FakeRuntimeConfig(),
            network=False,
            cluster=Cluster(),
            **config,
        )
        self.gate = NetworkGate()
        self.measure = FakeMeasure()
        self.machine: Machine | None = None
        self.agent: Agent | None = None
        self._tasks: list[asyncio.Task[None]] = []

    def start(self, trash: TrashKeeper | None = None) -> Agent:
        """Start an agent (again) on what there is."""
        informers = Informers(self.client)
        edges = AgentDependencies(
            blocking=run_inline,
            mounter=self.mounter,
            prober=self.prober,
            measure=self.measure,
            machine=self.machine,
            space=self.measure.space,
        )
        self.agent = Agent(
            self.config,
            self.client,
            self.clock,
            self.runtime,
            self.network,
            informers,
            gate=self.gate,
            dependencies=edges,
            trash=trash,
        )
        self._tasks = [asyncio.create_task(informers.run()), asyncio.create_task(self.agent.run())]
        return self.agent

    async def stop(self) -> None:
        """End the agent, as kill -9 would: it gets to do nothing more."""
        for task in self._tasks:
            task.cancel()
        for task in self._tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task
        self._tasks = []

    # --- pods

    def pod(self, name: str, **spec: Any) -> dict[str, Any]:
        """Bind a pod to the node."""
        return self.client.put(resources.PODS, pod(name, **spec))

    def status(self, name: str) -> dict[str, Any]:
        """The pod's status in the API."""
        stored_pod = self.client.read(resources.PODS, name, "default")
        assert stored_pod is not None
        status: dict[str, Any] = stored_pod.get("status", {})
        return status

    def entry(self, name: str, container: str = "main") -> dict[str, Any]:
        """A container's entry in the status."""
        status = self.status(name)
        every = [*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())]
        return next((e for e in every if e["name"] == container), {})

    def condition(self, name: str, kind: str) -> dict[str, Any]:
        """A condition of a pod."""
        return next((c for c in self.status(name).get("conditions", ()) if c["type"] == kind), {})

    def node(self) -> Node:
        """The Node in the API; an empty one before it is registered."""
        return msgspec.convert(self.client.read(resources.NODES, NODE) or {}, Node)

    def findings(self) -> dict[str, Finding]:
        """What the agent has published, by reason."""
        return {finding.reason: finding for finding in findings_of(NODE, self.node().metadata.annotations)}

    def exists(self, name: str) -> bool:
        """Whether the API has the pod."""
        return self.client.read(resources.PODS, name, "default") is not None

    def reasons(self, name: str) -> list[str]:
        """The reasons of the events about a pod, in order."""
        events = self.client.all(resources.EVENTS)
        return [e["reason"] for e in events if e["involvedObject"]["name"] == name]

    async def containers(self, name: str = "", *, running: bool = True) -> list[Container]:
        """What the runtime has of a pod."""
        matching = [c for c in await self.runtime.containers() if not name or c.pod.name == name]
        return [c for c in matching if not running or c.state is ContainerState.RUNNING]

    async def until(self, holds: Callable[[], bool], seconds: float = 30.0) -> float:
        """Wait for something; returns the virtual seconds that it took."""
        loop = asyncio.get_running_loop()
        begun = loop.time()
        while not holds():
            assert loop.time() - begun < seconds, "it never came true"
            await asyncio.sleep(0.05)
        return loop.time() - begun

    async def running(self, *names: str) -> None:
        """Wait until pods are Running."""
        await self.until(lambda: all(self.status(n).get("phase") == "Running" for n in names))


def container(name: str = "main", command: list[str] | None = None, **more: Any) -> dict[str, Any]:
    """A container of a pod."""
    return {
        "name": name,
        "image": "busybox:1",
        "imagePullPolicy": "IfNotPresent",
        "command": command or SERVER,
        **more,
    }


def pod(name: str, *containers: dict[str, Any], uid: str = "", **spec: Any) -> dict[str, Any]:
    """A pod that is bound to the node."""
    metadata = {"name": name, "namespace": "default", **({"uid": uid} if uid else {})}
    spec.setdefault("containers", list(containers) or [container()])
    return {"metadata": metadata, "spec": {"nodeName": NODE, "terminationGracePeriodSeconds": 30, **spec}}


def scenario(tmp_path: Path, steps: Callable[[Bench], Awaitable[None]], **config: Any) -> None:
    """Run steps against a node."""

    async def main() -> None:
        node = Bench(tmp_path, **config)
        PROBLEMS.set(Problems(node.clock.monotonic))
        try:
            await steps(node)
        finally:
            await node.stop()

    run_virtual(main())
