"""A namespace with a pushed image and both kinds of volumes is exported, and imported under another name."""

import pytest

from tests.compare.moving import TAR_IMAGE, tar_image
from tests.lab.cluster.commands import shell

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

# Only a pod reaches the files of these volumes.
BY_HAND = """
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: by-hand}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
"""
VOLUME = """---
apiVersion: v1
kind: PersistentVolume
metadata: {name: by-hand-NUMBER}
spec:
  storageClassName: by-hand
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  hostPath: {path: FOLDER/NUMBER, type: DirectoryOrCreate}
"""
SET = """---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: main
        image: kybern/busybox:1
        command: [sleep, "100000"]
        volumeMounts: [{name: one, mountPath: /one}, {name: two, mountPath: /two}]
      - {name: pushed, image: "TAR", command: [sleep, "100000"]}
  volumeClaimTemplates:
  - metadata: {name: one}
    spec: {storageClassName: NAME, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - metadata: {name: two}
    spec: {storageClassName: NAME, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"""
CLASSES = ("local", "by-hand")
FILL = "for d in /one /two; do head -c 3000000 /dev/urandom >$d/a; ln $d/a $d/b; chown -R 70:71 $d; chmod 750 $d; done"
DIGEST = "stat -c '%n %u:%g %a' /one /two /one/* /two/*; md5sum /one/* /two/*"


def test_a_namespace_moves_with_its_image_and_the_files_of_any_volume(cluster, tmp_path):
    def in_pods(namespace, script):
        for name in CLASSES:
            cluster.kubectl("rollout", "status", f"statefulset/{name}", "-n", namespace, "--timeout=120s")
        return [
            cluster.kubectl("exec", f"{n}-0", "-n", namespace, "-c", "main", "--", "sh", "-ec", script) for n in CLASSES
        ]

    (tmp_path / "tar.tar").write_bytes(tar_image())
    volumes = BY_HAND + "".join(VOLUME.replace("NUMBER", str(n)).replace("FOLDER", str(tmp_path)) for n in range(4))
    try:
        shell(cluster, f"kybern image push --archive {tmp_path}/tar.tar && kubectl create namespace old")
        sets = "".join(SET.replace("NAME", name).replace("TAR", TAR_IMAGE) for name in CLASSES)
        cluster.kubectl("apply", "-n", "old", "-f", "-", stdin=volumes + sets)
        digests = in_pods("old", f"{FILL}; {DIGEST}")
        export = f"kybern namespace export old {tmp_path}/folder --image {TAR_IMAGE}"
        assert "while by-hand-0 may write to it" in shell(cluster, export, check=False).stderr
        assert "with 4 volumes and 1 image" in shell(cluster, f"{export} --stop").stdout
        shell(cluster, f"kybern image remove {TAR_IMAGE}")
        assert (
            "pushed" in shell(cluster, f"kybern namespace import {tmp_path}/folder -n new --image {TAR_IMAGE}").stdout
        )
        assert in_pods("new", DIGEST) == digests
    finally:
        cluster.kubectl("delete", "namespace", "old", "new", "--ignore-not-found")
        cluster.kubectl("delete", "-f", "-", "--ignore-not-found", stdin=volumes)
        shell(cluster, f"kybern image remove {TAR_IMAGE}", check=False)
