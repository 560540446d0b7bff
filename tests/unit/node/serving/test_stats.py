"""Statistics in the kubelet's names."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from prometheus_client.parser import text_string_to_metric_families

from kybern.clock import SystemClock
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import ContainerUsage, PodIdentity, UsageDetails
from node.serving.stats import KubeletEndpoints, UsageSample, container_metrics, exposed, resource_metrics, summary

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)
WEB, DB = PodIdentity("shop", "web", "u1"), PodIdentity("shop", "db", "u2")
DETAILS = UsageDetails(3_000, 1_000, 2_000, 10, 4, 2_000_000_000)
TRAFFIC = (100, 1, 200, 2)
USED = [
    ContainerUsage("c1", WEB, "main", 5_000_000_000, 2_000, NOW - timedelta(hours=1), "app:1", DETAILS, TRAFFIC),
    ContainerUsage("c2", DB, "main", 1_000_000_000, 500, NOW),
    ContainerUsage("c3", WEB, "side", 1_000_000_000, 100, NOW, "side:1", DETAILS, TRAFFIC),
]
READING = UsageSample(NOW, NOW - timedelta(days=1), 90_000_000_000, 7_000, USED)


def samples(page: bytes) -> dict[tuple[str, ...], float]:
    families = text_string_to_metric_families(page.decode())
    return {
        (s.name, *(s.labels[k] for k in ("pod", "container") if k in s.labels)): s.value
        for family in families
        for s in family.samples
    }


def test_the_resource_metrics() -> None:
    page = exposed(resource_metrics(READING)).data
    metrics = samples(page)
    assert metrics["node_cpu_usage_seconds_total",] == 90
    assert metrics["container_cpu_usage_seconds_total", "web", "side"] == 1
    assert metrics["container_memory_working_set_bytes", "db", "main"] == 500
    assert metrics["container_start_time_seconds", "db", "main"] == NOW.timestamp()
    assert metrics["pod_cpu_usage_seconds_total", "web"] == 6
    assert metrics["pod_memory_working_set_bytes", "web"] == 2_100
    # metrics-server wants to know when each was read.
    assert f" 5.0 {int(NOW.timestamp() * 1000)}" in page.decode()


def test_the_container_metrics() -> None:
    metrics = samples(exposed(container_metrics(READING)).data)
    assert metrics["container_memory_rss", "web", "main"] == 1_000
    assert metrics["container_cpu_cfs_throttled_seconds_total", "web", "main"] == 2
    # Containers of a pod share its interface, so it is counted once.
    assert metrics["container_network_transmit_bytes_total", "web"] == 200
    # What the kernel does not tell is left out rather than zero.
    assert ("container_memory_rss", "db", "main") not in metrics


def test_stats_summary_reports_current_cpu_usage() -> None:
    later = replace(
        READING,
        at=NOW + timedelta(seconds=10),
        containers=[replace(used, cpu_nanoseconds=used.cpu_nanoseconds + 5_000_000_000) for used in USED],
    )
    pods = {pod["podRef"]["name"]: pod for pod in summary(later, READING, "n1", (10, 4))["pods"]}
    assert pods["web"]["cpu"]["usageNanoCores"] == 1_000_000_000
    assert pods["web"]["containers"][0]["cpu"]["usageNanoCores"] == 500_000_000
    assert pods["web"]["network"]["rxBytes"] == 100
    first = summary(READING, None, "n1", (10, 4))
    # Without an earlier reading, it is the average since the start.
    assert first["node"]["cpu"]["usageNanoCores"] == 90_000_000_000 // 86_400
    assert all("usageNanoCores" in part["cpu"] for pod in first["pods"] for part in (pod, *pod["containers"]))
    assert first["node"]["fs"] == {
        "time": "2026-01-01T12:00:00Z",
        "capacityBytes": 10,
        "availableBytes": 4,
        "usedBytes": 6,
    }


def test_pages_by_path() -> None:
    pages = KubeletEndpoints(FakeRuntime(SystemClock()), SystemClock(), "n1")

    async def steps() -> None:
        health = await pages.get("healthz")
        assert health is not None
        assert health.data == b"ok"
        response = await pages.get("stats/summary")
        assert response is not None
        assert json.loads(response.data)["node"]["nodeName"] == "n1"
        assert await pages.get("run") is None

    asyncio.run(steps())


def test_the_summary_has_the_nodes_usage_and_rss() -> None:
    # Kubernetes' own test framework dereferences them without a check.
    memory = summary(READING, None, "n1", (10, 4))["node"]["memory"]
    assert {"usageBytes", "rssBytes", "workingSetBytes"} <= memory.keys()
