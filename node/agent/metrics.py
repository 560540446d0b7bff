"""Metrics that only the agent knows, in the kubelet's names: how full claims are, and what probes answered."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
from collections import defaultdict
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from kybern.api import quantity
from kybern.api.errors import StatusError
from kybern.clock import rfc3339
from node.agent.context import NodeContext
from node.agent.pod.workers import PodWorkers
from node.volumes.fs import tree
from node.volumes.persistent import CLAIMS, claim_of

log = logging.getLogger(__name__)

# Seconds for which a claim's figures are reused, and that a scrape waits for new ones.
_CACHE_TTL = 60.0
_SCRAPE_TIMEOUT = 3.0
_MEASURE_TIMEOUT = 1.0
# A claim's figures, as the metrics and the summary name them.
_SIZES = {
    "capacity_bytes": "capacityBytes", "used_bytes": "usedBytes", "available_bytes": "availableBytes",
    "inodes": "inodes", "inodes_used": "inodesUsed", "inodes_free": "inodesFree",
}  # fmt: skip


class AgentMetrics:
    """`run` measures claims only on demand, because that walks all their files."""

    def __init__(self, node: NodeContext, workers: PodWorkers) -> None:
        self._node = node
        self._workers = workers
        # By namespace and name: when it was measured, and the values of `_SIZES`.
        self._claims: dict[tuple[str, str], tuple[float, tuple[int, ...]]] = {}
        self._requested = asyncio.Event()
        self._measured = asyncio.Event()

    async def probes(self) -> list[Metric]:
        """The results of the probes of the containers that run."""
        labels = ("namespace", "pod", "pod_uid", "container", "probe_type", "result")
        family = CounterMetricFamily("prober_probe_total", "Probes by result", labels=labels)
        for worker in self._workers:
            for key, count in worker.probe_results.items():
                family.add_metric((worker.pod.namespace, worker.pod.name, worker.pod.uid, *key), count)
        return [family]

    async def volumes(self) -> list[Metric]:
        """The sizes of the claims in use here; the last known ones if measuring is slow or a share hangs."""
        await self._refresh()
        families: list[Metric] = []
        for index, name in enumerate(_SIZES):
            labels = ("namespace", "persistentvolumeclaim")
            family = GaugeMetricFamily(f"kubelet_volume_stats_{name}", f"Of the volume: {name}", labels=labels)
            for key, (_, sizes) in self._claims.items():
                family.add_metric(key, sizes[index])
            families.append(family)
        return families

    async def volumes_by_pod(self) -> dict[str, list[dict[str, Any]]]:
        """The same sizes as `pods[].volume` of the summary has them, by the pods' uids."""
        await self._refresh()
        now, by_pod = self._node.clock.now(), defaultdict(list)
        for pod in (worker.pod for worker in self._workers):
            for volume in pod.spec.volumes:
                claim = claim_of(pod, volume)
                if (measured := self._claims.get((pod.namespace, claim))) is not None:
                    time = rfc3339(now - timedelta(seconds=self._node.clock.monotonic() - measured[0]))
                    entry = {"time": time, "name": volume.name, "pvcRef": {"name": claim, "namespace": pod.namespace}}
                    by_pod[pod.uid].append(entry | dict(zip(_SIZES.values(), measured[1], strict=True)))
        return by_pod

    async def _refresh(self) -> None:
        self._measured.clear()
        self._requested.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_SCRAPE_TIMEOUT):
                await self._measured.wait()

    async def run(self) -> None:
        """Measure on request, until cancelled."""
        running: dict[tuple[str, str], asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self._requested.wait()
                self._requested.clear()
                paths = {
                    (worker.pod.namespace, name): worker.volumes[volume.name]
                    for worker in self._workers
                    for volume in worker.pod.spec.volumes
                    if volume.name in worker.volumes and (name := claim_of(worker.pod, volume))
                }
                self._claims = {key: cached for key, cached in self._claims.items() if key in paths}
                running = {key: task for key, task in running.items() if not task.done()}
                now = self._node.clock.monotonic()
                for key in paths.keys() - running.keys():
                    if key not in self._claims or now - self._claims[key][0] > _CACHE_TTL:
                        running[key] = tasks.create_task(self._measure(*key, paths[key]), name="measure-claim")
                        # A claim that is huge or hangs goes on by itself, and is not measured again until it ends.
                        await asyncio.wait([running[key]], timeout=_MEASURE_TIMEOUT)
                self._measured.set()

    async def _measure(self, namespace: str, name: str, path: Path) -> None:
        try:
            claim = await self._node.read(CLAIMS, name, namespace) or {}
            claimed = quantity.whole(claim.get("status", {}).get("capacity", {}).get("storage"))
            if sizes := await self._node.blocking(partial(_sizes, path, claimed)):
                self._claims[namespace, name] = (self._node.clock.monotonic(), sizes)
        except (OSError, StatusError) as error:
            log.info("cannot measure the claim %s/%s: %s", namespace, name, error)


def _sizes(path: Path, claimed: int) -> tuple[int, ...]:
    """A file system knows its sizes; a directory is compared with what was claimed; a device has none."""
    if not path.is_dir():
        return ()
    disk, status = shutil.disk_usage(path), os.statvfs(path)
    if path.is_mount():
        return *disk, status.f_files, status.f_files - status.f_ffree, status.f_ffree
    used, inodes = tree.usage(path)
    return claimed, used, max(0, min(claimed - used, disk.free)), status.f_files, inodes, status.f_ffree
