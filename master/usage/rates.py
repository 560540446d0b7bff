"""What nodes, pods and containers used between two readings of a node. Pure.

Nodes report cumulative counters, which reset when a container restarts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import NamedTuple, TypeVar

from google.protobuf.timestamp_pb2 import Timestamp

from kybern.pb.v1 import node_agent_pb2 as pb

# Younger containers have no metrics: their first seconds are not representative.
MIN_CONTAINER_AGE = 10.0
_NANO = 1e9

K = TypeVar("K")


class ResourceUsage(NamedTuple):
    """CPU in cores, memory in bytes, and traffic in bytes per second; None if not reported."""

    cpu: float
    memory: float
    received: float | None = None
    sent: float | None = None


class ContainerUsage(NamedTuple):
    """What one container uses."""

    name: str
    cpu: float
    memory: int


class PodUsage(NamedTuple):
    """What the containers of a pod use, each measured over at most `window` seconds."""

    window: float
    containers: tuple[ContainerUsage, ...]


class Span:
    """Two readings of one node."""

    def __init__(self, before: pb.StatsResponse, after: pb.StatsResponse) -> None:
        self._before = before
        self._after = after
        self._began = _seconds(before.time)
        self.seconds = _seconds(after.time) - self._began
        self._pods: Mapping[tuple[str, str], PodUsage] | None = None

    @property
    def at(self) -> datetime:
        """When the later reading was made, by the node's clock."""
        return self._after.time.ToDatetime(tzinfo=UTC)

    @property
    def good(self) -> bool:
        """Whether rates can be computed: time has passed and the node did not reboot."""
        return self.seconds > 0 and self._after.node.cpu_nanoseconds >= self._before.node.cpu_nanoseconds

    def node(self) -> ResourceUsage:
        """What the whole node uses."""
        spent = self._after.node.cpu_nanoseconds - self._before.node.cpu_nanoseconds
        before = self._before.network if self._before.HasField("network") else None
        after = self._after.network if self._after.HasField("network") else None
        traffic = self._traffic(before, after)
        return ResourceUsage(spent / _NANO / self.seconds, self._after.node.memory_working_set_bytes, *traffic)

    def pod(self, namespace: str, name: str) -> PodUsage | None:
        """A pod's current usage; None until all its containers have metrics."""
        if self._pods is None:
            # Rarely needed, so built on first use.
            self._pods = {(p.namespace, p.pod): use for p, use in self._present() if use is not None}
        return self._pods.get((namespace, name))

    def _present(self) -> Iterator[tuple[pb.PodStats, PodUsage | None]]:
        earlier = self._containers()
        for pod in self._after.pods:
            window, uses = self.seconds, []
            for container in pod.containers:
                spent = self._spent(container, earlier.get((pod.pod_uid, container.name)))
                age = _seconds(self._after.time) - _seconds(container.started)
                seconds = min(self.seconds, age) if container.HasField("started") else self.seconds
                if spent is None or (seconds < self.seconds and seconds < MIN_CONTAINER_AGE):
                    break
                window = min(window, seconds)
                memory = container.usage.memory_working_set_bytes
                uses.append(ContainerUsage(container.name, spent / _NANO / seconds, memory))
            else:
                yield pod, PodUsage(window, tuple(uses)) if uses else None

    def means(self, key_of: Callable[[pb.PodStats], K | None]) -> Iterator[tuple[K, ResourceUsage]]:
        """The average usage over the span of each pod that has a key."""
        pods = [(key, pod) for pod in self._after.pods if (key := key_of(pod)) is not None]
        if not pods:
            return
        earlier = self._containers()
        traffic = {p.pod_uid: p.network for p in self._before.pods if p.HasField("network")}
        for key, pod in pods:
            spent = [self._spent(c, earlier.get((pod.pod_uid, c.name))) or 0 for c in pod.containers]
            memory = sum(c.usage.memory_working_set_bytes for c in pod.containers)
            after = pod.network if pod.HasField("network") else None
            before = traffic.get(pod.pod_uid)
            # A pod's interface begins at zero with the pod.
            rates = self._traffic(before or (pb.Traffic() if self._is_new(pod) else None), after)
            yield key, ResourceUsage(sum(spent) / _NANO / self.seconds, memory, *rates)

    def _is_new(self, pod: pb.PodStats) -> bool:
        return all(c.HasField("started") and _seconds(c.started) >= self._began for c in pod.containers)

    def _containers(self) -> dict[tuple[str, str], pb.ContainerStats]:
        return {(pod.pod_uid, c.name): c for pod in self._before.pods for c in pod.containers}

    def _spent(self, after: pb.ContainerStats, before: pb.ContainerStats | None) -> int | None:
        """CPU time between the readings; None if there is no baseline."""
        total = after.usage.cpu_nanoseconds
        if before is not None and before.started == after.started and before.usage.cpu_nanoseconds <= total:
            return total - before.usage.cpu_nanoseconds
        began_since = after.HasField("started") and _seconds(after.started) >= self._began
        return total if began_since else None

    def _traffic(self, before: pb.Traffic | None, after: pb.Traffic | None) -> tuple[float | None, float | None]:
        if before is None or after is None or after.received_bytes < before.received_bytes:
            return None, None
        received = (after.received_bytes - before.received_bytes) / self.seconds
        return received, max(0, after.sent_bytes - before.sent_bytes) / self.seconds


def _seconds(moment: Timestamp) -> float:
    return moment.seconds + moment.nanos / _NANO
