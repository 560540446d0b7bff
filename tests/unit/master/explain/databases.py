"""A cluster with a database whose volume is backed up."""

from kybern.api.records import record_json
from kybern.api.records.backups import volume_backups
from tests.unit.master.explain.clusters import THEN, Cluster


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
    last = {volume_backups.LAST_BACKUP: record_json.encode(volume_backups.LastBackup(THEN, error, THEN, "1", "/b"))}
    add("PersistentVolumeClaim", "data", {"volumeName": "pv"}, {"phase": "Bound"}, namespace="shop", annotations=last)
    spec = {"nodeName": pod_node, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}
    unscheduled = {"type": "PodScheduled", "status": "False", "message": "0/2 nodes are available"}
    add("Pod", "db-0", spec, {"conditions": [] if pod_node else [unscheduled]}, namespace="shop")
    return cluster
