"""Nodes with local volumes, and the claims of those."""

import json
from datetime import UTC, datetime, timedelta

from kybern.api.kinds.core import volumes as kinds
from kybern.api.records import replication
from kybern.api.records.backups.volume_backups import LAST_BACKUP, LastBackup
from kybern.api.records.record_json import encode

CLAIMS = kinds.PERSISTENT_VOLUME_CLAIMS
VOLUMES = kinds.PERSISTENT_VOLUMES


def node(name, **spec):
    return {"metadata": {"name": name}, "spec": spec, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}


def listed(volumes, claims, nodes=(), pods=()):
    """A master's answer to the call `list-objects`."""
    lists = {VOLUMES.plural: volumes, CLAIMS.plural: claims, "nodes": nodes, "pods": pods}
    return json.dumps({"items": {f"/api/v1/{plural}": list(items) for plural, items in lists.items()}})


def claim(name):
    now = datetime.now(UTC)
    notes = {LAST_BACKUP: encode(LastBackup(now, "the last attempt failed", now - timedelta(days=30)))}
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return {"metadata": {"name": name, "namespace": "default", "annotations": notes}, "spec": spec}


def volume(name, home, standing="", **more):
    notes = {kinds.PROVISIONED_BY: kinds.PROVISIONER, kinds.VOLUME_NODE: home}
    metadata = {"name": f"pv-{name}", "annotations": notes}
    if standing:
        record = {"folder": "/v", "size": 1, "storageClass": "", "policy": {}, "primary": home, "peer": "m1"}
        notes[replication.RECORD] = json.dumps(record | {"standing": standing} | more)
        metadata["labels"] = {replication.label_of(home): ""}
    spec = {"capacity": {"storage": "1Gi"}, "hostPath": {"path": f"/v/files/{name}"}, "accessModes": ["ReadWriteOnce"]}
    return {"metadata": metadata, "spec": spec | {"claimRef": {"namespace": "default", "name": name}}}
