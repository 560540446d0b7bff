"""A workload whose template names a node that cannot run it."""

import pytest

from tests.unit.master.explain.clusters import Cluster


def pinned(kind, version="apps/v1"):
    cluster = Cluster()
    pod = {"nodeName": "n9", "containers": [{"name": "c", "image": "i"}]}
    spec = pod if kind == "Pod" else {"selector": {"matchLabels": {"app": "web"}}, "template": {"spec": pod}}
    metadata = {"name": "web", "namespace": "default"}
    cluster.add({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})
    return cluster


async def reasons(cluster, kind):
    answer = await cluster.why(kind, "web")
    return [finding.reason for finding in (answer.finding, *answer.others) if finding]


async def test_a_node_that_does_not_exist_is_named():
    assert await reasons(pinned("Pod", "v1"), "pod") == ["NodeMissing"]


async def test_a_node_that_the_user_may_not_see_is_not_called_missing():
    cluster = pinned("Pod", "v1")
    cluster.hidden.add("nodes")
    assert "NodeMissing" not in await reasons(cluster, "pod")


@pytest.mark.parametrize(("ready", "named"), [("Unknown", True), ("True", False)])
async def test_a_lost_node_is_named_while_no_replacement_exists(ready, named):
    cluster = pinned("ReplicaSet")
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n9"}, "status": status})
    assert ("NodeLost" in await reasons(cluster, "replicaset")) is named
