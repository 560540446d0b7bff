"""A pod that its node has rejected."""

from __future__ import annotations

from node.agent.admission import Rejection
from tests.unit.master.explain.clusters import THEN, recorded


async def test_the_nodes_reason_is_the_cause() -> None:
    cluster = recorded()
    status = Rejection("OutOfcpu", "not enough cpu").status(THEN)
    spec = {"nodeName": "n1", "containers": [{"name": "main", "image": "hello"}]}
    metadata = {"name": "large", "namespace": "default"}
    cluster.add({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status})
    finding = (await cluster.why("pod", "large")).finding
    assert finding is not None
    assert (finding.reason, finding.cause) == ("OutOfcpu", "Node n1 rejected the pod: not enough cpu.")
