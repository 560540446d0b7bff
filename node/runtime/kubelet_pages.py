"""What the node and its containers use, on the pages that kubelets have: for Prometheus, metrics-server, dashboards.

Pure, except that `Pages` reads the clock and the host's files.
"""

from __future__ import annotations

import json
import os
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import groupby
from typing import Any

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kybern.clock import Clock, rfc3339
from node.runtime import cgroups, traffic
from node.runtime.interface import ContainerState, ContainerUsage, Runtime, RuntimeFailure

_TEXT = "text/plain; version=0.0.4; charset=utf-8"
_NANO = 1e9
Source = Callable[[], Awaitable[Iterable[Metric]]]


@dataclass(frozen=True, slots=True)
class Reading:
    """What was used until a moment."""

    at: datetime
    started: datetime
    node_cpu_nanoseconds: int
    node_memory_bytes: int
    containers: Sequence[ContainerUsage]
    # Of the node's own interface, as for containers.
    node_traffic: tuple[int, int, int, int] | None = None


@dataclass(frozen=True, slots=True)
class Page:
    """An answer to GET."""

    content_type: str
    data: bytes


class Pages:
    """Answers by path. It remembers the last reading, from which the present use of processors follows."""

    def __init__(self, runtime: Runtime, clock: Clock, node: str) -> None:
        self._runtime = runtime
        self._clock = clock
        self._node = node
        self._before: Reading | None = None
        self._further: list[Source] = []
        self._pages: dict[str, Callable[[], Awaitable[Page]]] = {
            "healthz": self._health,
            "metrics": self._agent,
            "metrics/slis": self._checks,
            "metrics/resource": lambda: self._usage(resource_metrics),
            "metrics/cadvisor": lambda: self._usage(container_metrics),
            "stats/summary": self._summary,
        }

    def add(self, path: str, page: Callable[[], Awaitable[Page]]) -> None:
        """Serve a page that needs more than the runtime."""
        self._pages[path] = page

    def add_metrics(self, path: str, metrics: Source) -> None:
        """Serve metrics that need more than the runtime: on a page of their own, or as part of `metrics`."""
        if path == "metrics":
            self._further.append(metrics)
            return

        async def page() -> Page:
            return exposed(await metrics())

        self.add(path, page)

    async def get(self, path: str) -> Page | None:
        """The page; None when there is none of that path.

        Raises:
            RuntimeFailure: when the runtime does not answer.
        """
        page = self._pages.get(path)
        return await page() if page is not None else None

    async def read(self) -> Reading:
        """What is used now."""
        used = await self._runtime.usage()
        cpu, memory = cgroups.host_usage(ticks_per_second=os.sysconf("SC_CLK_TCK"))
        return Reading(self._clock.now(), cgroups.host_started(), cpu, memory, used, traffic.of_host())

    async def _health(self) -> Page:
        await self._runtime.version()
        return Page("text/plain; charset=utf-8", b"ok")

    async def _checks(self) -> Page:
        healthy = 1
        try:
            await self._health()
        except RuntimeFailure:
            healthy = 0
        checks = GaugeMetricFamily("kubernetes_healthcheck", "Whether a health check passes", labels=("name", "type"))
        checks.add_metric(("runtime", "healthz"), healthy)
        return exposed([checks])

    async def _agent(self) -> Page:
        containers = await self._runtime.containers()
        name = GaugeMetricFamily("kubelet_node_name", "The node's name", labels=("node",))
        name.add_metric((self._node,), 1)
        states = GaugeMetricFamily("kubelet_running_containers", "Containers by state", labels=("container_state",))
        counts = Counter(container.state for container in containers)
        for state in ContainerState:
            states.add_metric((state.name.lower(),), counts[state])
        pods = {container.pod for container in containers if container.state is ContainerState.RUNNING}
        further = [metric for source in self._further for metric in await source()]
        process = ProcessCollector(registry=None).collect()
        return exposed([name, states, _one(GaugeMetricFamily, "kubelet_running_pods", len(pods)), *process, *further])

    async def _usage(self, metrics: Callable[[Reading], Iterable[Metric]]) -> Page:
        return exposed(metrics(await self.read()))

    async def _summary(self) -> Page:
        reading = await self.read()
        disk = shutil.disk_usage("/")
        document = summary(reading, self._before, self._node, (disk.total, disk.free))
        self._before = reading
        return Page("application/json", json.dumps(document).encode())


def resource_metrics(reading: Reading) -> Iterator[Metric]:
    """What `/metrics/resource` of a kubelet holds."""
    at = reading.at.timestamp()
    yield _one(CounterMetricFamily, "node_cpu_usage_seconds_total", reading.node_cpu_nanoseconds / _NANO, at)
    yield _one(GaugeMetricFamily, "node_memory_working_set_bytes", reading.node_memory_bytes, at)
    of_container, of_pod = ("container", "namespace", "pod"), ("namespace", "pod")
    cpu = CounterMetricFamily("container_cpu_usage_seconds_total", "CPU time of a container", labels=of_container)
    memory = GaugeMetricFamily("container_memory_working_set_bytes", "Working set of a container", labels=of_container)
    start = GaugeMetricFamily("container_start_time_seconds", "Start of a container", labels=of_container)
    for used in reading.containers:
        values = (used.name, used.pod.namespace, used.pod.name)
        cpu.add_metric(values, used.cpu_nanoseconds / _NANO, timestamp=at)
        memory.add_metric(values, used.memory_working_set_bytes, timestamp=at)
        if used.started_at is not None:
            start.add_metric(values, used.started_at.timestamp())
    yield from (cpu, memory, start)
    cpu = CounterMetricFamily("pod_cpu_usage_seconds_total", "CPU time of a pod's running containers", labels=of_pod)
    memory = GaugeMetricFamily("pod_memory_working_set_bytes", "Working set of a pod", labels=of_pod)
    for pod in _by_pod(reading.containers):
        name = (pod[0].pod.namespace, pod[0].pod.name)
        cpu.add_metric(name, sum(c.cpu_nanoseconds for c in pod) / _NANO, timestamp=at)
        memory.add_metric(name, sum(c.memory_working_set_bytes for c in pod), timestamp=at)
    yield from (cpu, memory)
    yield _one(GaugeMetricFamily, "resource_scrape_error", 0)


# Name, help, whether it only grows.
_CONTAINERS = (
    ("container_cpu_usage_seconds_total", "CPU time", True),
    ("container_memory_working_set_bytes", "Working set", False),
    ("container_start_time_seconds", "Start", False),
    ("container_memory_usage_bytes", "Memory with caches", False),
    ("container_memory_rss", "Anonymous memory", False),
    ("container_memory_cache", "Page cache", False),
    ("container_cpu_cfs_periods_total", "Periods with a quota", True),
    ("container_cpu_cfs_throttled_periods_total", "Periods in which the quota was used up", True),
    ("container_cpu_cfs_throttled_seconds_total", "Time for which the quota held it back", True),
)


def _figures(used: ContainerUsage) -> list[float | None]:
    """The values of `_CONTAINERS`; None for what is not known."""
    start = used.started_at.timestamp() if used.started_at is not None else None
    found: list[float | None] = [used.cpu_nanoseconds / _NANO, used.memory_working_set_bytes, start]
    more = used.details
    if more is None:
        return [*found, *[None] * 6]
    found += [more.memory_bytes, more.rss_bytes, more.cache_bytes, more.periods, more.throttled_periods]
    return [*found, more.throttled_nanoseconds / _NANO]


_NETWORK = (
    ("container_network_receive_bytes_total", "Bytes received"),
    ("container_network_receive_packets_total", "Packets received"),
    ("container_network_transmit_bytes_total", "Bytes sent"),
    ("container_network_transmit_packets_total", "Packets sent"),
)


def container_metrics(reading: Reading) -> Iterator[Metric]:
    """Of `/metrics/cadvisor` what dashboards and alerts ask for."""
    at = reading.at.timestamp()
    labels = ("container", "id", "image", "name", "namespace", "pod")
    figures = [(used, _figures(used)) for used in reading.containers]
    for place, (name, text, grows) in enumerate(_CONTAINERS):
        family = (CounterMetricFamily if grows else GaugeMetricFamily)(name, text, labels=labels)
        for used, values in figures:
            value, key = values[place], used.container_id
            if value is not None:
                shown = (used.name, f"/{key}", used.image, key, used.pod.namespace, used.pod.name)
                family.add_metric(shown, value, timestamp=at)
        yield family
    for place, (name, text) in enumerate(_NETWORK):
        family = CounterMetricFamily(name, text, labels=("interface", "namespace", "pod"))
        for pod in _by_pod(reading.containers):
            found = traffic_of(pod)
            if found is not None:
                family.add_metric(("eth0", pod[0].pod.namespace, pod[0].pod.name), found[place], timestamp=at)
        yield family
    yield _one(GaugeMetricFamily, "machine_cpu_cores", len(os.sched_getaffinity(0)))
    yield _one(GaugeMetricFamily, "machine_memory_bytes", cgroups.host_memory())


def summary(reading: Reading, before: Reading | None, node: str, disk: tuple[int, int]) -> dict[str, Any]:
    """`/stats/summary` of a kubelet. `disk`: bytes of the root file system, and how many of them are free."""
    time = rfc3339(reading.at)
    seconds = (reading.at - before.at).total_seconds() if before is not None else 0.0
    earlier = {c.container_id: c.cpu_nanoseconds for c in before.containers} if before is not None else {}

    def cpu(total: int, then: int | None) -> dict[str, Any]:
        found: dict[str, Any] = {"time": time, "usageCoreNanoSeconds": total}
        if then is not None and seconds > 0:
            found["usageNanoCores"] = int(max(0, total - then) / seconds)
        return found

    pods = []
    for pod in _by_pod(reading.containers):
        containers = []
        for used in pod:
            entry: dict[str, Any] = {
                "name": used.name,
                "cpu": cpu(used.cpu_nanoseconds, earlier.get(used.container_id)),
                "memory": _memory(time, [used]),
            }
            if used.started_at is not None:
                entry["startTime"] = rfc3339(used.started_at)
            containers.append(entry)
        known = [earlier[c.container_id] for c in pod if c.container_id in earlier]
        whole: dict[str, Any] = {
            "podRef": {"name": pod[0].pod.name, "namespace": pod[0].pod.namespace, "uid": pod[0].pod.uid},
            "containers": containers,
            "cpu": cpu(sum(c.cpu_nanoseconds for c in pod), sum(known) if len(known) == len(pod) else None),
            "memory": _memory(time, pod),
        }
        started = [c.started_at for c in pod if c.started_at is not None]
        if started:
            whole["startTime"] = rfc3339(min(started))
        if (moved := traffic_of(pod)) is not None:
            whole["network"] = {"time": time, "name": "eth0", "rxBytes": moved[0], "txBytes": moved[2]}
        pods.append(whole)
    total, free = disk
    return {
        "node": {
            "nodeName": node,
            "startTime": rfc3339(reading.started),
            "cpu": cpu(reading.node_cpu_nanoseconds, before.node_cpu_nanoseconds if before is not None else None),
            "memory": {"time": time, "workingSetBytes": reading.node_memory_bytes},
            "fs": {"time": time, "capacityBytes": total, "availableBytes": free, "usedBytes": total - free},
        },
        "pods": pods,
    }


def _memory(time: str, containers: Sequence[ContainerUsage]) -> dict[str, Any]:
    found: dict[str, Any] = {"time": time, "workingSetBytes": sum(c.memory_working_set_bytes for c in containers)}
    details = [c.details for c in containers if c.details is not None]
    if len(details) == len(containers):
        found |= {"usageBytes": sum(d.memory_bytes for d in details), "rssBytes": sum(d.rss_bytes for d in details)}
    return found


def traffic_of(pod: Sequence[ContainerUsage]) -> tuple[int, int, int, int] | None:
    """Bytes and packets received, bytes and packets sent by a pod: all its containers share its interface."""
    return next((c.traffic for c in pod if c.traffic is not None), None)


def _by_pod(containers: Iterable[ContainerUsage]) -> Iterator[list[ContainerUsage]]:
    ordered = sorted(containers, key=lambda c: (c.pod.namespace, c.pod.name, c.pod.uid))
    for _, pod in groupby(ordered, key=lambda c: c.pod):
        yield list(pod)


def _one(
    kind: type[CounterMetricFamily | GaugeMetricFamily], name: str, value: float, at: float | None = None
) -> Metric:
    family = kind(name, name.replace("_", " "), labels=())
    family.add_metric((), value, timestamp=at)
    return family


class _Given(Collector):
    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics


def exposed(metrics: Iterable[Metric]) -> Page:
    """Metrics as Prometheus reads them."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Given(list(metrics)))
    return Page(_TEXT, generate_latest(registry))
