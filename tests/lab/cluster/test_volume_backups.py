"""The manual's volume backups, on the lab's cluster."""

import filecmp
import json
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.lab.cluster.commands import shell
from tests.manual import session, typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

DATABASE = """
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: backed-up}}
  template:
    metadata:
      labels: {app: backed-up}
      annotations:
        backup.kybern.io/pre-hook: test ! -e /fail && echo flushed > /data/hook
        backup.kybern.io/post-hook: echo ran >> /post-hook
        backup.kybern.io/pause: "true"
        backup.kybern.io/timeout: 5m
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: kybern/busybox:1
        command: [sh, -c, 'while sleep 0.1; do echo >> /data/log; done']
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"""


@pytest.fixture
def destination(cluster):
    # The lab's hosts share the folder for temporary files.
    folder = tempfile.mkdtemp()
    yield folder
    cluster.repair()
    cluster.try_kubectl("taint", "node", "n2", "node.kubernetes.io/out-of-service-")
    shell(cluster, "kybern config unset volume_backup")
    cluster.kubectl("delete", "statefulset/db", "pvc/data-db-0", "pvc/copy", "pvc/uploads", "--ignore-not-found")
    shutil.rmtree(folder)


def in_database(cluster, script):
    return cluster.kubectl("exec", "db-0", "--", "sh", "-c", script)


def runs_on(cluster, node):
    cluster.until(lambda: cluster.placed("app=backed-up") == {node: 1} and in_database(cluster, "ls /data"), node)


@pytest.mark.failover
def test_a_claim_is_backed_up_moved_and_restored_after_its_node_is_lost(cluster, destination):
    cluster.kubectl("apply", "-f", "-", stdin=DATABASE)
    cluster.until(lambda: in_database(cluster, "echo rows > /data/rows; ls /data"), "the database runs")
    commands = [c.replace("/mnt/backup", destination) for c in session("docs/backup.md", "Volume backups")]
    configured, *others = (shell(cluster, command) for command in commands)
    _, listed, password = (done.stdout for done in others)
    assert "Saved the backups' password" in configured.stderr
    assert ("data-db-0" in listed, len(password.strip())) == (True, 43)

    in_database(cluster, "touch /fail; echo later > /data/rows")
    assert "the pre-hook in container db" in shell(cluster, commands[1], check=False).stderr
    assert in_database(cluster, "cat /post-hook").count("ran") >= 2
    assert "Add --overwrite" in shell(cluster, "kybern backup volume restore data-db-0", check=False).stderr
    for query in ("?namespace=default", "?repository=_cluster", ""):
        stranger = cluster.try_kubectl("get", "--as=stranger", "--raw", f"/kybern/v1/volumebackups{query}")
        assert "Forbidden" in stranger.stderr
    # The restores below are of a backup that was made under the old password.
    changed = shell(cluster, typed("kybern backup password --change")).stdout
    assert password != changed == shell(cluster, commands[3]).stdout
    moving = session("docs/moving-data.md", "Move a volume to another node")
    for command in (*session("docs/backup.md", "Restore a volume"), *moving):
        shell(cluster, command)
    runs_on(cluster, "n2")
    assert in_database(cluster, "cat /data/rows /data/hook; echo unsaved > /data/rows") == "rows\nflushed\n"

    cluster.command("cut", "n2")
    restore = typed("kybern backup volume restore data-db-0 --fence n2")
    cluster.until(lambda: restore in shell(cluster, "kybern why sts/db").stdout, "why suggests the restore")
    shell(cluster, restore)
    runs_on(cluster, "n1")
    cluster.repair()
    assert in_database(cluster, "cat /data/rows") == "rows\n"
    left = Path(cluster.lab.folder, "volumes/n2").glob("*_data-db-0*/rows")
    assert [file.read_text() for file in left] == ["unsaved\n"]

    def backups():
        return [
            backup["id"] for backup in json.loads(shell(cluster, "kybern backup volume list data-db-0 -o json").stdout)
        ]

    assert "this cluster" in shell(cluster, typed("kybern backup take-over")).stdout
    oldest, *others = backups()
    shell(cluster, typed("kybern backup remove BACKUP", BACKUP=oldest[:8]))
    assert backups() == others
    assert "namespace default: all data can be read" in shell(cluster, typed("kybern backup check")).stdout
    assert "namespace default: all data can be read" in shell(cluster, typed("kybern backup check --repair")).stdout


def test_a_directory_is_imported_without_a_destination(cluster, destination):
    Path(destination, "photo").write_text("pixels")
    shell(cluster, typed("kybern volume import uploads ./uploads", **{"./uploads": destination}))
    assert cluster.kubectl("get", "pvc/uploads", "-o", "jsonpath={.status.phase}") == "Bound"
    imported = Path(cluster.lab.folder, "volumes").glob("*/*_uploads_*/photo")
    assert [file.read_text() for file in imported] == ["pixels"]
    piece = "/kybern/v1/volumeimports?namespace=default&claim=uploads&request=1&offset=0&last=true"
    for user, refusal in (("--as=stranger", "Forbidden"), ("--as=", "does not wait for this archive")):
        assert refusal in cluster.try_kubectl("replace", user, "--raw", piece, "-f", f"{destination}/photo").stderr


def test_an_import_and_an_export_continue_after_ctrl_c(cluster, destination):
    (source := Path(destination, "source")).mkdir()
    (source / "film").write_bytes(os.urandom(1 << 20) * 300)

    def interrupt(command, growing):
        """Send the command Ctrl-C once a file that matches a pattern has 20 MiB, and then type it again."""
        wait = f'until [ -n "$(find {growing} -size +20M)" ] || ! kill -0 $!; do sleep 0.02; done 2>/dev/null'
        # Without job control, a command in the background would ignore the signal.
        assert shell(cluster, f"set -m; {command} & {wait}; kill -INT $!; wait $!", check=False).returncode != 0
        return shell(cluster, command).stderr

    staged = f"{cluster.lab.folder}/volumes/*/.*_uploads_*.restoring/imported/film"
    assert "continuing the interrupted import after" in interrupt(f"kybern volume import uploads {source}", staged)
    copy = f"{destination}/copy"
    assert "were still there" in interrupt(f"kybern volume export uploads {copy}", f"{copy}.partial-*/incomplete")
    assert filecmp.cmp(source / "film", f"{copy}/film", shallow=False)
    assert sorted(path.name for path in Path(destination).iterdir()) == ["copy", "source"]
