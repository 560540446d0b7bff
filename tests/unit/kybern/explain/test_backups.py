"""`kybern why` suggests the restore of a claim whose node is lost, and reports failed backups."""

import pytest

from kybern.api.helpers import volume_backups
from tests.unit.kybern.explain.clusters import THEN, Cluster


def database(node, *, pod_node="n9", error=""):
    cluster = Cluster()

    def add(kind, name, spec, status, **metadata):
        metadata |= {"name": name, "uid": name}
        cluster.add({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status})

    if node is not None:
        taints = [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}] if node == "fenced" else []
        ready = {"type": "Ready", "status": "True" if node == "ready" else "Unknown"}
        add("Node", "n9", {"taints": taints}, {"conditions": [ready]})
    annotations = {"pv.kubernetes.io/provisioned-by": "kybern.io/local", "kybern.io/node": "n9"}
    add("PersistentVolume", "pv", {}, {}, annotations=annotations)
    last = {volume_backups.LAST_BACKUP: volume_backups.encode(volume_backups.LastBackup(THEN, error, THEN))}
    add("PersistentVolumeClaim", "data", {"volumeName": "pv"}, {"phase": "Bound"}, namespace="shop", annotations=last)
    spec = {"nodeName": pod_node, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}
    unscheduled = {"type": "PodScheduled", "status": "False", "message": "0/2 nodes are available"}
    add("Pod", "db-0", spec, {"conditions": [] if pod_node else [unscheduled]}, namespace="shop")
    return cluster


@pytest.mark.parametrize(
    ("node", "pod_node", "fence"), [("lost", "n9", " --fence n9"), ("fenced", "", ""), (None, "", "")]
)
@pytest.mark.parametrize("subject", [("pod", "db-0"), ("pvc", "data")])
async def test_a_lost_node_gets_the_restore_command(node, pod_node, fence, subject):
    finding = (await database(node, pod_node=pod_node).why(*subject, "shop")).finding
    assert finding.next.command == f"kybern volume restore data{fence} -n shop"


async def test_a_failed_backup_is_the_claims_problem_and_not_its_pods():
    assert (await database("ready").why("pvc", "data", "shop")).finding is None
    cluster = database("ready", pod_node="", error="the pre-hook failed")
    assert "the pre-hook failed" in (await cluster.why("pvc", "data", "shop")).finding.cause
    assert (await cluster.why("pod", "db-0", "shop")).finding.reason != "BackupFailed"
