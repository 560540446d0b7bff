"""The paths of Ingresses, and the Services behind them."""

from __future__ import annotations

from typing import Any

from kybern.api.types import Service
from kybern.key import Key
from tests.unit.node.proxy.objects import as_service, service_document


def path(where: str, service: str = "web", kind: str = "Prefix", **port: Any) -> dict[str, Any]:
    backend = {"service": {"name": service, "port": port or {"number": 80}}}
    return {"path": where, "pathType": kind, "backend": backend}


def service(key: Key) -> Service | None:
    cluster_ips = {"web": "10.96.0.20", "api": "10.96.0.21", "headless": "None"}
    return as_service(service_document(key.name, cluster_ips[key.name])) if key.name in cluster_ips else None
