"""`kybern why` on a pod that its volume's nodes cannot take."""

import pytest

from kybern.api.records.record_json import encode
from kybern.api.records.replication import RECORD, Policy, Replication
from tests.unit.master.explain.clusters import Cluster


@pytest.mark.parametrize("replicated", [False, True])
@pytest.mark.parametrize(
    ("of_node", "of_pod", "command"),
    [
        ({"unschedulable": True}, {}, "kubectl uncordon n9"),
        ({"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]}, {}, "kybern why node/n9"),
        ({}, {"nodeSelector": {"name": "n8"}}, "db-0"),
        ({}, {}, "kubectl describe node n9"),
    ],
)
async def test_why_names_what_is_wrong_with_the_node_of_the_volume(replicated, of_node, of_pod, command):
    cluster = Cluster()

    def add(kind, name, spec, status, **metadata):
        metadata |= {"name": name, "uid": name}
        cluster.add({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status})

    for name, spec in (("n8", {}), ("n9", of_node)):
        add("Node", name, spec, {}, labels={"name": name})
    if replicated:
        record = Replication("/v", 1, "replicated", Policy(), "n9", "n8")
        add("PersistentVolume", "pv", {"local": {"path": "/v/files/d"}}, {}, annotations={RECORD: encode(record)})
    else:
        terms = [{"matchExpressions": [{"key": "name", "operator": "In", "values": ["n9"]}]}]
        add("PersistentVolume", "pv", {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}, {})
    add("PersistentVolumeClaim", "data", {"volumeName": "pv"}, {"phase": "Bound"}, namespace="shop")
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]
    message = "0/2 nodes are available: 1 node(s) didn't match PersistentVolume's node affinity."
    unscheduled = {"type": "PodScheduled", "status": "False", "message": message}
    add("Pod", "db-0", {"volumes": volumes, **of_pod}, {"conditions": [unscheduled]}, namespace="shop")
    finding = (await cluster.why("pod", "db-0", "shop")).finding
    assert finding is not None
    assert "data of data is on n9" in finding.cause
    assert command in finding.next.command
    can_move = "unschedulable" in of_node and not replicated
    assert ("`kybern volume move data -n shop --to n8`" in finding.next.text) is can_move
