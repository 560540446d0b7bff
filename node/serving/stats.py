"""What the node and its containers use, on the pages that kubelets have: for Prometheus, metrics-server, dashboards.

`KubeletEndpoints` reads the clock and the runtime; the page for cAdvisor also reads the kernel's files.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import groupby
from typing import Any

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kybern.clock import Clock, rfc3339
from node.runtime.interface import ContainerRuntimeError, ContainerState, ContainerUsage, Runtime
from node.runtime.stats import cadvisor, cgroups, network
from node.serving import host_logs

_TEXT = "text/plain; version=0.0.4; charset=utf-8"
_NANO = 1e9
Source = Callable[[], Awaitable[Iterable[Metric]]]


@dataclass(frozen=True, slots=True)
class UsageSample:
    """What was used until a moment."""

    at: datetime
    started: datetime
    node_cpu_nanoseconds: int
    node_memory_bytes: int
    containers: Sequence[ContainerUsage]
    # Of the node's own interface, as for containers.
    node_traffic: tuple[int, int, int, int] | None = None
    # All memory in use, with the page cache; and the anonymous part of it.
    node_usage_bytes: int = 0
    node_rss_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Page:
    """An answer to GET."""

    content_type: str
    data: bytes


class KubeletEndpoints:
    """Answers by path. It remembers the last reading, from which the present use of processors follows."""

    def __init__(self, runtime: Runtime, clock: Clock, node: str) -> None:
        self._runtime = runtime
        self._clock = clock
        self._node = node
        self._previous: UsageSample | None = None
        self._extra_sources: list[Source] = []
        # The summary's entries for volumes, by the pods' uids.
        self.volumes: Callable[[], Awaitable[Mapping[str, Sequence[Mapping[str, Any]]]]] | None = None
        # Adds the figures of disks to a summary.
        self.add_storage: Callable[[dict[str, Any]], Awaitable[None]] | None = None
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
            self._extra_sources.append(metrics)
            return

        async def page() -> Page:
            return exposed(await metrics())

        self.add(path, page)

    async def get(self, path: str) -> Page | None:
        """The page; None when there is none of that path.

        Raises:
            ContainerRuntimeError: when the runtime does not answer.
        """
        first, _, rest = path.partition("/")
        if first == "logs":
            content = await asyncio.to_thread(host_logs.read, host_logs.ROOT, rest)
            return None if content is None else Page(*content)
        page = self._pages.get(path)
        return await page() if page is not None else None

    async def read(self) -> UsageSample:
        """What is used now."""
        used = await self._runtime.usage()
        cpu, memory = cgroups.host_usage(ticks_per_second=os.sysconf("SC_CLK_TCK"))
        started, details = cgroups.host_started(), cgroups.host_memory_details()
        return UsageSample(self._clock.now(), started, cpu, memory, used, network.of_host(), *details)

    async def _health(self) -> Page:
        await self._runtime.version()
        return Page("text/plain; charset=utf-8", b"ok")

    async def _checks(self) -> Page:
        healthy = 1
        try:
            await self._health()
        except ContainerRuntimeError:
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
        further = [metric for source in self._extra_sources for metric in await source()]
        process = ProcessCollector(registry=None).collect()
        return exposed(
            [name, states, _single_metric(GaugeMetricFamily, "kubelet_running_pods", len(pods)), *process, *further]
        )

    async def _usage(self, metrics: Callable[[UsageSample], Iterable[Metric]]) -> Page:
        sample = await self.read()
        return await asyncio.to_thread(lambda: exposed(metrics(sample)))

    async def _summary(self) -> Page:
        sample = await self.read()
        disk = shutil.disk_usage("/")
        document = summary(sample, self._previous, self._node, (disk.total, disk.free))
        self._previous = sample
        volumes = await self.volumes() if self.volumes is not None else {}
        for pod in document["pods"]:
            if pod["podRef"]["uid"] in volumes:
                pod["volume"] = volumes[pod["podRef"]["uid"]]
        document["node"]["memory"]["availableBytes"] = max(0, cgroups.host_memory() - sample.node_memory_bytes)
        if self.add_storage is not None:
            await self.add_storage(document)
        return Page("application/json", json.dumps(document).encode())


def resource_metrics(sample: UsageSample) -> Iterator[Metric]:
    """What `/metrics/resource` of a kubelet holds."""
    at = sample.at.timestamp()
    yield _single_metric(CounterMetricFamily, "node_cpu_usage_seconds_total", sample.node_cpu_nanoseconds / _NANO, at)
    yield _single_metric(GaugeMetricFamily, "node_memory_working_set_bytes", sample.node_memory_bytes, at)
    of_container, of_pod = ("container", "namespace", "pod"), ("namespace", "pod")
    cpu = CounterMetricFamily("container_cpu_usage_seconds_total", "CPU time of a container", labels=of_container)
    memory = GaugeMetricFamily("container_memory_working_set_bytes", "Working set of a container", labels=of_container)
    start = GaugeMetricFamily("container_start_time_seconds", "Start of a container", labels=of_container)
    for used in sample.containers:
        values = (used.name, used.pod.namespace, used.pod.name)
        cpu.add_metric(values, used.cpu_nanoseconds / _NANO, timestamp=at)
        memory.add_metric(values, used.memory_working_set_bytes, timestamp=at)
        if used.started_at is not None:
            start.add_metric(values, used.started_at.timestamp())
    yield from (cpu, memory, start)
    cpu = CounterMetricFamily("pod_cpu_usage_seconds_total", "CPU time of a pod's running containers", labels=of_pod)
    memory = GaugeMetricFamily("pod_memory_working_set_bytes", "Working set of a pod", labels=of_pod)
    for pod in _by_pod(sample.containers):
        name = (pod[0].pod.namespace, pod[0].pod.name)
        cpu.add_metric(name, sum(c.cpu_nanoseconds for c in pod) / _NANO, timestamp=at)
        memory.add_metric(name, sum(c.memory_working_set_bytes for c in pod), timestamp=at)
    yield from (cpu, memory)
    yield _single_metric(GaugeMetricFamily, "resource_scrape_error", 0)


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


def _container_values(used: ContainerUsage) -> list[float | None]:
    """The values of `_CONTAINERS`; None for what is not known."""
    start = used.started_at.timestamp() if used.started_at is not None else None
    values: list[float | None] = [used.cpu_nanoseconds / _NANO, used.memory_working_set_bytes, start]
    details = used.details
    if details is None:
        return [*values, *[None] * 6]
    values += [details.memory_bytes, details.rss_bytes, details.cache_bytes, details.periods, details.throttled_periods]
    return [*values, details.throttled_nanoseconds / _NANO]


_NETWORK = (
    ("container_network_receive_bytes_total", "Bytes received"),
    ("container_network_receive_packets_total", "Packets received"),
    ("container_network_transmit_bytes_total", "Bytes sent"),
    ("container_network_transmit_packets_total", "Packets sent"),
)


_LABELS = ("container", "id", "image", "name", "namespace", "pod")


def _labels_of(used: ContainerUsage) -> tuple[str, ...]:
    return used.name, f"/{used.container_id}", used.image, used.container_id, used.pod.namespace, used.pod.name


def _kernel_metrics(sample: UsageSample) -> Iterable[Metric]:
    """The series that `sample` does not hold, from the kernel's files."""
    at = sample.at.timestamp()
    families = {
        name: (CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily)(name, text, labels=labels)
        for series, labels in (
            ({"container_last_seen": "When it was last seen", **cadvisor.SERIES}, _LABELS),
            (cadvisor.DISK_SERIES, (*_LABELS, "device")),
            (cadvisor.NETWORK_SERIES, ("interface", "namespace", "pod")),
        )
        for name, text in series.items()
    }

    def add(labels: Sequence[str], values: Mapping[str, float]) -> None:
        for name, value in values.items():
            families[name].add_metric(labels, value, timestamp=at)

    for used in sample.containers:
        add(_labels_of(used), {"container_last_seen": at, **cadvisor.container_values(used.pid)})
        for device, values in cadvisor.disk_values(used.pid).items():
            add((*_labels_of(used), cadvisor.device_path(device)), values)
    for pod in _by_pod(sample.containers):
        if (used_network := next((c for c in pod if c.traffic is not None), None)) is not None:
            add(("eth0", pod[0].pod.namespace, pod[0].pod.name), cadvisor.network_values(used_network.pid))
    return families.values()


def container_metrics(sample: UsageSample) -> Iterator[Metric]:
    """Of `/metrics/cadvisor` what dashboards and alerts ask for."""
    at = sample.at.timestamp()
    figures = [(used, _container_values(used)) for used in sample.containers]
    for index, (name, text, grows) in enumerate(_CONTAINERS):
        family = (CounterMetricFamily if grows else GaugeMetricFamily)(name, text, labels=_LABELS)
        for used, values in figures:
            if (value := values[index]) is not None:
                family.add_metric(_labels_of(used), value, timestamp=at)
        yield family
    for index, (name, text) in enumerate(_NETWORK):
        family = CounterMetricFamily(name, text, labels=("interface", "namespace", "pod"))
        for pod in _by_pod(sample.containers):
            traffic = traffic_of(pod)
            if traffic is not None:
                family.add_metric(("eth0", pod[0].pod.namespace, pod[0].pod.name), traffic[index], timestamp=at)
        yield family
    yield from _kernel_metrics(sample)
    yield _single_metric(GaugeMetricFamily, "machine_cpu_cores", len(os.sched_getaffinity(0)))
    yield _single_metric(GaugeMetricFamily, "machine_memory_bytes", cgroups.host_memory())


def summary(sample: UsageSample, before: UsageSample | None, node: str, disk: tuple[int, int]) -> dict[str, Any]:
    """`/stats/summary` of a kubelet. `disk`: bytes of the root file system, and how many of them are free."""
    time = rfc3339(sample.at)
    seconds = (sample.at - before.at).total_seconds() if before is not None else 0.0
    earlier = {c.container_id: c.cpu_nanoseconds for c in before.containers} if before is not None else {}

    def cpu(total: int, then: int | None, started: datetime | None) -> dict[str, Any]:
        span = seconds
        if then is None or span <= 0:
            # Clients count on the rate, so without an earlier reading it is the average since the start.
            then, span = 0, (sample.at - (started or sample.started)).total_seconds()
        rate = int(max(0, total - then) / span) if span > 0 else 0
        return {"time": time, "usageCoreNanoSeconds": total, "usageNanoCores": rate}

    pods = []
    for pod in _by_pod(sample.containers):
        containers = []
        for used in pod:
            entry: dict[str, Any] = {
                "name": used.name,
                "cpu": cpu(used.cpu_nanoseconds, earlier.get(used.container_id), used.started_at),
                "memory": _memory(time, [used]),
            }
            if used.started_at is not None:
                entry["startTime"] = rfc3339(used.started_at)
            containers.append(entry)
        sums = {key: sum(c["cpu"][key] for c in containers) for key in ("usageCoreNanoSeconds", "usageNanoCores")}
        whole: dict[str, Any] = {
            "podRef": {"name": pod[0].pod.name, "namespace": pod[0].pod.namespace, "uid": pod[0].pod.uid},
            "containers": containers,
            "cpu": {"time": time, **sums},
            "memory": _memory(time, pod),
        }
        started = [c.started_at for c in pod if c.started_at is not None]
        if started:
            whole["startTime"] = rfc3339(min(started))
        if (traffic := traffic_of(pod)) is not None:
            whole["network"] = _network(time, traffic)
        pods.append(whole)
    total, free = disk
    return {
        "node": {
            "nodeName": node,
            "startTime": rfc3339(sample.started),
            "cpu": cpu(sample.node_cpu_nanoseconds, before.node_cpu_nanoseconds if before is not None else None, None),
            "memory": {
                "time": time,
                "workingSetBytes": sample.node_memory_bytes,
                "usageBytes": sample.node_usage_bytes,
                "rssBytes": sample.node_rss_bytes,
            },
            **({"network": _network(time, sample.node_traffic)} if sample.node_traffic is not None else {}),
            "fs": {"time": time, "capacityBytes": total, "availableBytes": free, "usedBytes": total - free},
        },
        "pods": pods,
    }


def _network(time: str, traffic: tuple[int, int, int, int]) -> dict[str, Any]:
    interface = {"name": "eth0", "rxBytes": traffic[0], "txBytes": traffic[2]}
    return {"time": time, **interface, "interfaces": [interface]}


def _memory(time: str, containers: Sequence[ContainerUsage]) -> dict[str, Any]:
    stats: dict[str, Any] = {"time": time, "workingSetBytes": sum(c.memory_working_set_bytes for c in containers)}
    details = [c.details for c in containers if c.details is not None]
    if len(details) == len(containers):
        stats |= {"usageBytes": sum(d.memory_bytes for d in details), "rssBytes": sum(d.rss_bytes for d in details)}
    return stats


def traffic_of(pod: Sequence[ContainerUsage]) -> tuple[int, int, int, int] | None:
    """Bytes and packets received, bytes and packets sent by a pod: all its containers share its interface."""
    return next((c.traffic for c in pod if c.traffic is not None), None)


def _by_pod(containers: Iterable[ContainerUsage]) -> Iterator[list[ContainerUsage]]:
    ordered = sorted(containers, key=lambda c: (c.pod.namespace, c.pod.name, c.pod.uid))
    for _, pod in groupby(ordered, key=lambda c: c.pod):
        yield list(pod)


def _single_metric(
    kind: type[CounterMetricFamily | GaugeMetricFamily], name: str, value: float, at: float | None = None
) -> Metric:
    family = kind(name, name.replace("_", " "), labels=())
    family.add_metric((), value, timestamp=at)
    return family


class _StaticCollector(Collector):
    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics


def exposed(metrics: Iterable[Metric]) -> Page:
    """Metrics as Prometheus reads them."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_StaticCollector(list(metrics)))
    return Page(_TEXT, generate_latest(registry))
