"""Pods with host ports."""

from __future__ import annotations

from typing import Any

from tests.lab.network.hosts import NETWORK

OUTSIDE = f"{NETWORK}.100"


def pod_document(name: str, address: str, ports: list[dict[str, Any]], phase: str = "Running") -> dict[str, Any]:
    return {
        "metadata": {"namespace": "default", "name": name},
        "spec": {"nodeName": "n1", "containers": [{"name": "c", "ports": ports}]},
        "status": {"phase": phase, "podIP": address},
    }
