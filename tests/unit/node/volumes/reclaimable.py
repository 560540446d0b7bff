"""Local volumes for a node to reclaim."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PROVISIONED_BY, PROVISIONER
from tests.unit.node.agent.bench import NODE


def volume(name: str, path: Path, policy: str = "Delete", node: str = NODE, **spec: Any) -> dict[str, Any]:
    expression = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
    affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}}
    metadata = {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}, "finalizers": [LOCAL_FINALIZER]}
    claim = {"namespace": "default", "name": "data", "uid": "c"}
    pv_spec = {"hostPath": {"path": str(path)}, "nodeAffinity": affinity, "persistentVolumeReclaimPolicy": policy}
    return {"metadata": metadata, "spec": {**pv_spec, "claimRef": claim, **spec}, "status": {"phase": "Released"}}
