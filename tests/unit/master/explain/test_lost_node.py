"""Why a pod on a lost node is not replaced, and how to fence the node."""

import pytest

from tests.unit.master.explain.clusters import Cluster


async def test_a_waiting_pod_gets_the_reason_and_the_command_that_fences_its_node():
    cluster = Cluster()
    taints = [{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]
    status = {"conditions": [{"type": "Ready", "status": "Unknown"}]}
    cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n9"}, "spec": {"taints": taints},
                 "status": status})  # fmt: skip
    owner = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "0", "controller": True}
    metadata = {"name": "db-0", "namespace": "default", "uid": "1", "ownerReferences": [owner]}
    cluster.add({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": "n9"}})
    cluster.add({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "default"},
                 "involvedObject": {"uid": "1"}, "reason": "WaitingForNode",
                 "message": "Waits up to 300 s for node n9, because it belongs to a StatefulSet"})  # fmt: skip
    finding = (await cluster.why("pod", "db-0")).finding
    assert finding is not None
    assert finding.reason == "NodeLost"
    assert "It waits up to 300 s for node n9, because it belongs to a StatefulSet." in finding.cause
    assert "only when the node is back or fenced" in finding.cause
    assert "taint node n9 node.kubernetes.io/out-of-service" in finding.next.command


@pytest.mark.parametrize(
    ("taint", "state"), [("network-unavailable", "without a pod network"), ("disk-pressure", "low on disk space")]
)
async def test_nobody_is_told_to_tolerate_a_node_s_condition(taint, state):
    cluster = Cluster()
    taints = [{"key": f"node.kubernetes.io/{taint}", "effect": "NoSchedule"}]
    cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n9"}, "spec": {"taints": taints},
                 "status": {"conditions": [{"type": "Ready", "status": "True"}]}})  # fmt: skip
    message = f"0/1 nodes are available: 1 node(s) had untolerated taint {{{taints[0]['key']}: }}."
    waiting = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
    cluster.add({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "default"}, "spec": {},
                 "status": {"phase": "Pending", "conditions": [waiting]}})  # fmt: skip
    finding = (await cluster.why("pod", "p")).finding
    assert finding is not None
    assert (state in finding.cause, finding.next.command) == (True, "kybern why node/n9")


@pytest.mark.parametrize(("heartbeat", "is_named"), [("2001-01-01T00:00:00Z", True), ("2999-01-01T00:00:00Z", False)])
async def test_a_node_that_was_off_for_months_may_need_a_certificate(heartbeat, is_named):
    cluster = Cluster()
    status = {"conditions": [{"type": "Ready", "status": "Unknown", "lastHeartbeatTime": heartbeat}]}
    cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n9"}, "status": status})
    finding = (await cluster.why("node", "n9")).finding
    assert finding is not None
    assert ("certificate" in finding.cause, finding.next.command == "kybern cluster up") == (is_named, is_named)
