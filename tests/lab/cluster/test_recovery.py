"""docs/recovery.md on the lab: a copy of a namespace, and a drill on a second lab while the original goes on."""

import asyncio
import json
import shutil
import tempfile
from pathlib import Path

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.bootstrap.cluster_file import Layout
from kybern.client.grpc import GrpcClient
from lab.cluster import state
from lab.host.names import Names
from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import shell
from tests.lab.labs import LabCommand
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

PASSWORD = "kubectl -n kube-system get secret volume-backup-password -o jsonpath='{.data.password}' | base64 -d"
SHOP = """
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: db
        image: kybern/busybox:1
        command: [sh, -c, 'cat /data/rows /log/rows >/at-start; : >/started; exec sleep 100000']
        volumeMounts: [{name: data, mountPath: /data}, {name: log, mountPath: /log}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - metadata: {name: log}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {type: NodePort, selector: {app: db}, ports: [{port: 80}]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: invoices}
spec:
  schedule: "0 0 1 1 *"
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: kybern/busybox:1}]}}}}
"""


@pytest.fixture
def destination(cluster):
    # The hosts of all labs share the folder for temporary files.
    folder = Path(tempfile.mkdtemp())
    (folder / "backup").mkdir()
    yield folder / "backup"
    shell(cluster, "kybern config unset volume_backup")
    cluster.kubectl("delete", "namespace", "shop", "copy", "--ignore-not-found", "--wait=false")
    cluster.kubectl("delete", "-n", "kube-system", "configmap/cluster-backup", "--ignore-not-found")
    shutil.rmtree(folder)


@pytest.fixture
def spare(cluster):
    command = LabCommand(f"{cluster.command.name}d")
    yield command
    command("down")


def at_start(cluster, namespace):
    """What the database found when it first started."""
    cluster.until_running(namespace, "db-0")
    script = "until test -e /started; do sleep 0.1; done; cat /at-start"
    return cluster.kubectl("exec", "-n", namespace, "db-0", "--", "sh", "-c", script)


def files_in(folder):
    return {path: path.stat().st_mtime_ns for path in folder.rglob("*")}


async def list_pods(folder, address):
    client = GrpcClient([address], Layout(folder, folder).tls("node", "ca"))
    try:
        await client.list(resources.PODS, fields="spec.nodeName=n1")
    finally:
        await client.close()


def test_a_namespace_is_copied_and_a_drill_leaves_the_original_alone(cluster, destination, spare):
    cluster.kubectl("create", "namespace", "shop")
    cluster.kubectl("apply", "-n", "shop", "-f", "-", stdin=SHOP)
    assert at_start(cluster, "shop") == ""
    cluster.kubectl("exec", "-n", "shop", "db-0", "--", "sh", "-c", "echo rows >/data/rows; echo log >/log/rows")
    shell(cluster, f"kybern config set volume_backup.destination={destination} volume_backup.schedule=never")
    assert "cluster: backup " in shell(cluster, typed("kybern backup run")).stdout

    copy = typed("kybern backup restore --namespace default --as copy", default="shop")
    assert "service/db has other node ports" in shell(cluster, copy).stdout
    assert at_start(cluster, "copy") == "rows\nlog\n"
    repeated = shell(cluster, copy).stdout
    assert (": 0 objects restored" in repeated, "left as they are, because they exist" in repeated) == (True, True)
    assert "grant" not in cluster.kubectl("get", "secrets", "-n", "kube-system")
    cluster.kubectl("delete", "namespace", "copy", "--wait=false")

    cluster.kubectl("delete", "-n", "shop", "service/db")
    single = typed("kybern backup restore --namespace shop --only deployment/web", **{"deployment/web": "svc/db"})
    assert "to restore: service/db\n" in shell(cluster, f"{single} --dry-run").stdout
    assert "namespace shop: 1 object restored" in shell(cluster, single).stdout

    password = destination.with_name("password")
    shell(cluster, f"{PASSWORD} >{password}")
    before = files_in(destination)
    spare("up", "--nodes", "1", "--from-backup", f"{destination} --password-file {password}", timeout=300)
    drill = Cluster(spare, state.open_lab(Names(spare.name)), cluster.program)
    again = typed(
        "sudo kybern backup restore /mnt/backup --node", **{"sudo ": "", "/mnt/backup --node": str(destination)}
    )
    again += f" --dir {drill.lab.etc('m1')} --data-dir {drill.lab.data('m1')}"
    assert "It is a drill" in shell(drill, again).stdout
    assert at_start(drill, "shop") == "rows\nlog\n"
    assert "is a drill" in shell(drill, "kybern why cronjob/invoices -n shop", check=False).stdout
    assert "is a drill" in shell(drill, typed("kybern backup run"), check=False).stderr
    assert files_in(destination) == before

    address = f"{drill.lab.subnet.host('m1')}:6444"
    asyncio.run(list_pods(drill.lab.etc("n1"), address))
    with pytest.raises(StatusError, match="not a machine of this cluster"):
        asyncio.run(list_pods(cluster.lab.etc("n1"), address))

    shell(drill, typed("kybern backup take-over"))
    drill.until(lambda: "kybern.io/drill" not in json.dumps(drill.get("cronjobs", "-n", "shop")), "the drill ends")
