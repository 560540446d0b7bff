"""A Deployment with an autoscaler, and load on its pods."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from kybern.api.kinds.autoscaling import HORIZONTAL_POD_AUTOSCALERS
from kybern.api.kinds.metrics import POD_METRICS
from kybern.clock import rfc3339
from tests.unit.master.cluster import NAMESPACE, World, deployment


def autoscaler(**spec: Any) -> dict[str, Any]:
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    share = {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}
    metrics = [{"type": "Resource", "resource": share}]
    whole = {"scaleTargetRef": target, "minReplicas": 1, "maxReplicas": 8, "metrics": metrics, **spec}
    return {"metadata": {"name": "web", "namespace": NAMESPACE}, "spec": whole}


async def load(world: World, cores: Callable[[], float]) -> None:
    """Spread a load over the ready pods, as their metrics tell it."""
    while True:
        ready = world.ready(app="web")
        for each in ready:
            meta = {k: each["metadata"][k] for k in ("name", "namespace", "labels")}
            used = {"cpu": f"{int(cores() * 1000 / len(ready))}m", "memory": "1Mi"}
            at = rfc3339(world.clock.now())
            document = {"metadata": meta, "timestamp": at, "window": "1s", "containers": [{"name": "c", "usage": used}]}
            world.client.put(POD_METRICS, document)
        names = {each["metadata"]["name"] for each in ready}
        for gone in {each["metadata"]["name"] for each in world.client.all(POD_METRICS)} - names:
            await world.client.delete(POD_METRICS, gone, NAMESPACE)
        await asyncio.sleep(15)


def status(world: World) -> dict[str, Any]:
    stored_hpa = world.client.read(HORIZONTAL_POD_AUTOSCALERS, "web", NAMESPACE)
    assert stored_hpa is not None
    return dict(stored_hpa.get("status") or {})


def web() -> dict[str, Any]:
    document = deployment(replicas=1)
    document["spec"]["template"]["spec"]["containers"][0]["resources"] = {"requests": {"cpu": "200m"}}
    return document
