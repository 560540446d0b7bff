"""Exports of a claim that a pod writes to, and of its backup, on the lab's cluster."""

import shutil
import tempfile

import pytest

from tests.lab.cluster.commands import shell

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

# At every moment, `first` is at most one line ahead of `last`. The large files keep a reader busy between the two.
WRITER = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: ledger}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata:
  name: ledger
  annotations:
    backup.kybern.io/pre-hook: echo flushed > /data/hook
    backup.kybern.io/post-hook: echo ran >> /post-hook
    backup.kybern.io/pause: "true"
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: kybern/busybox:1
    command:
    - sh
    - -c
    - |
      cd /data; mkdir a b; for d in a b; do head -c 10000000 /dev/zero > $d/large; done; chown 70:71 a
      while sleep 0.02; do echo >> a/first; echo >> b/last; done
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: ledger}}]
"""


@pytest.fixture
def destination(cluster):
    # The lab's hosts share the folder for temporary files.
    folder = tempfile.mkdtemp()
    yield folder
    shell(cluster, "kybern config unset volume_backup")
    cluster.kubectl("delete", "pod/ledger", "pvc/ledger", "--ignore-not-found")
    shutil.rmtree(folder)


def test_a_claim_in_use_and_its_backup_are_exported_as_of_one_moment(cluster, destination, tmp_path):
    cluster.kubectl("apply", "-f", "-", stdin=WRITER)
    cluster.until(lambda: cluster.kubectl("exec", "ledger", "--", "ls", "/data/b/last"), "the pod writes")
    live = shell(cluster, f"kybern volume export ledger {tmp_path}/live")
    assert "warning" not in live.stderr
    assert cluster.kubectl("exec", "ledger", "--", "cat", "/post-hook") == "ran\n"
    shell(cluster, f"kybern config set volume_backup.destination={destination} && kybern backup volume run ledger")
    shell(cluster, f"kybern volume export ledger {tmp_path}/saved --backup latest")
    for copy in (tmp_path / "live", tmp_path / "saved"):
        assert (copy / "a/first").stat().st_size - (copy / "b/last").stat().st_size in (0, 1)
        assert ((copy / "hook").read_text(), (copy / "a").stat().st_uid) == ("flushed\n", 70)
