"""A deleted namespace that is not empty yet."""

from __future__ import annotations

import pytest

from tests.unit.master.explain.clusters import THEN, Cluster
from tests.unit.master.explain.pods import document


@pytest.mark.parametrize(
    ("pods", "command"),
    [({"a": [], "b": ["example.org/hold"]}, "kybern why pod/b -n shop"), ({}, "kybern why KIND/NAME -n shop")],
)
async def test_the_next_step_names_the_pod_that_holds_it(pods: dict[str, list[str]], command: str) -> None:
    cluster, deleted = Cluster(), THEN.isoformat()
    status = {"conditions": [{"type": "NamespaceContentRemaining", "status": "True", "message": "Some remain"}]}
    metadata = {"name": "shop", "uid": "shop", "deletionTimestamp": deleted}
    cluster.add({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata, "status": status})
    for name, finalizers in pods.items():
        pod = document("v1", "Pod", name, namespace="shop", deletionTimestamp=deleted, finalizers=finalizers)
        cluster.add(pod | {"spec": {"containers": [{"name": "c"}]}})
    finding = (await cluster.why("namespace", "shop")).finding
    assert finding is not None
    assert finding.next.command == command
