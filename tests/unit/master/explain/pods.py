"""Pods and other objects of recorded clusters, changed for a test."""

from __future__ import annotations

from typing import Any

from tests.unit.master.explain.clusters import THEN, Cluster


def with_pod(status, *events) -> Cluster:
    cluster = Cluster()
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n", "uid": "n"}, "status": ready})
    about = {"name": "p", "namespace": "default", "uid": "p"}
    spec = {"nodeName": "n", "containers": [{"name": "c"}]}
    cluster.add({"apiVersion": "v1", "kind": "Pod", "metadata": about, "spec": spec, "status": status})
    for number, (reason, message, notes) in enumerate(events):
        metadata = {"name": f"e{number}", "namespace": "default", "annotations": notes}
        event = {
            "involvedObject": about | {"fieldPath": "spec.containers{c}"},
            "lastTimestamp": THEN.isoformat(),
            "type": "Warning",
            "reason": reason,
            "message": message,
        }
        cluster.add({"apiVersion": "v1", "kind": "Event", "metadata": metadata, **event})
    return cluster


READY = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}


def document(version: str, kind: str, name: str, **metadata: Any) -> dict[str, Any]:
    return {
        "apiVersion": version,
        "kind": kind,
        "metadata": {"name": name, "namespace": "default", "uid": name} | metadata,
    }
