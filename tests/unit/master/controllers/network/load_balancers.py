"""Services of type LoadBalancer, with their addresses and events."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from tests.unit.master.cluster import NAMESPACE, World


def service(name: str, port: int = 80, **spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": name}, "spec": {"type": "LoadBalancer", "ports": [{"port": port}], **spec}}


def addresses(world: World, name: str) -> list[str]:
    stored_service = world.client.read(resources.SERVICES, name, NAMESPACE)
    assert stored_service is not None
    return [i["ip"] for i in (stored_service.get("status", {}).get("loadBalancer") or {}).get("ingress") or ()]


def events(world: World) -> str:
    return " ".join(e["message"] for e in world.client.all(resources.EVENTS) if e["reason"] == "AllocationFailed")
