"""The next step for what waits for an add-on leads to that add-on."""

from __future__ import annotations

import pytest

from tests.unit.master.explain.clusters import Cluster
from tests.unit.master.explain.pods import document, with_pod

LONG_AGO = "2026-01-01T00:00:00Z"


async def test_a_pod_whose_csi_driver_is_not_registered() -> None:
    message = 'volume "data": driver name csi.example not found in the list of registered CSI drivers'
    state = {"waiting": {"reason": "ContainerCreating", "message": message}}
    finding = (await with_pod({"containerStatuses": [{"name": "c", "state": state}]}).why("pod", "p")).finding
    assert finding is not None
    assert (finding.reason, str(finding.object)) == ("DriverMissing", "csidriver/csi.example")


@pytest.mark.parametrize(
    ("driver", "state"), [("absent.example", "Broken"), ("csi.example", "Waiting"), ("example.org/nfs", "Waiting")]
)
async def test_a_claim_whose_csi_driver_is_registered_nowhere(driver: str, state: str) -> None:
    cluster, notes = Cluster(), {"volume.kubernetes.io/storage-provisioner": driver}
    cluster.add(document("storage.k8s.io/v1", "StorageClass", "fast", namespace=""))
    drivers = {"drivers": [{"name": "csi.example"}]}
    cluster.add(document("storage.k8s.io/v1", "CSINode", "n", namespace="") | {"spec": drivers})
    claim = document("v1", "PersistentVolumeClaim", "data", annotations=notes, creationTimestamp=LONG_AGO)
    cluster.add(claim | {"spec": {"storageClassName": "fast"}})
    assert (await cluster.why("pvc", "data")).state == state


async def test_an_autoscaler_without_its_external_metric() -> None:
    cluster = Cluster()
    cluster.add(document("apps/v1", "Deployment", "web"))
    spec = {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}
    status = {"conditions": [{"type": "ScalingActive", "status": "False", "reason": "FailedGetExternalMetric"}]}
    cluster.add(document("autoscaling/v2", "HorizontalPodAutoscaler", "web") | {"spec": spec, "status": status})
    finding = (await cluster.why("hpa", "web")).finding
    assert finding is not None
    assert "external.metrics.k8s.io" in finding.next.text
