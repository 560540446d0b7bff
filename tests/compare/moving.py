"""Moves a namespace from Kubernetes into Kybern and out again: `python -m tests.compare.moving`, as root.

A lab has Kybern's master and the node n1. Its n2 runs the real kubelet, for Kubernetes' own control plane. That cluster
has no provisioner, so its volumes are made by hand. The namespace has a Helm release with a StatefulSet of three.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path

import yaml

from kybern.formats.image_archive import image_archive
from lab.cluster import daemons
from lab.kubectl import ensure_kubectl
from tests.compare import control_planes
from tests.compare.node.nodes import Node, two_nodes

TAR_IMAGE = "docker.io/kybern/tar:1"
REPLICAS = 3
CHART = """
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: "{{ .Values.password }}"}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 8080}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: db
        image: kybern/busybox:1
        command: [httpd, -f, -p, "8080", -h, /data]
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: "{{ .Values.class }}", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"""
_FILL = "mkdir own; head -c 3000000 /dev/urandom >own/large; ln own/large hard; ln -s /etc link; chown -R 70:71 own"
_DIGEST = "find . | sort | xargs stat -c '%n %u:%g %a %h'; find . -type f | sort | xargs md5sum"


@dataclass(frozen=True)
class Side:
    """A cluster, and the name that the namespace has there."""

    kubeconfig: Path
    namespace: str

    def run(self, *command: object, stdin: str = "") -> str:
        """Run kubectl, helm or kybern against the cluster."""
        variables = os.environ | {"KUBECONFIG": str(self.kubeconfig), "HOME": str(self.kubeconfig.parent)}
        words = list(map(str, command))
        return subprocess.run(words, input=stdin, env=variables, stdout=subprocess.PIPE, text=True, check=True).stdout

    def kubectl(self, *words: object, stdin: str = "") -> str:
        return self.run(ensure_kubectl(), "-n", self.namespace, *words, stdin=stdin)

    def move(self, *words: object) -> None:
        print(self.run(Path(sys.executable).with_name("kybern"), "namespace", *words, "--image", TAR_IMAGE), flush=True)

    def in_pods(self, script: str) -> list[str]:
        """What a script prints in the volume of each pod, once they are ready."""
        self.kubectl("rollout", "status", "statefulset/db", "--timeout=300s")
        return [self.kubectl("exec", f"db-{n}", "--", "sh", "-ec", f"cd /data; {script}") for n in range(REPLICAS)]

    def upgrade(self, chart: Path, password: str, storage_class: str) -> None:
        values = f"password={password},class={storage_class}"
        self.run(
            "helm", "upgrade", "--install", "db", chart, "-n", self.namespace, "--create-namespace", "--set", values
        )
        assert self.kubectl("get", "secret/db", "-o=go-template={{.data.password | base64decode}}") == password


def tar_image() -> bytes:
    """An image with this machine's GNU tar, since no registry is reachable."""
    layer, programs = io.BytesIO(), {name: str(shutil.which(name)) for name in ("tar", "sleep", "sync")}
    linked = subprocess.run(["ldd", *programs.values()], capture_output=True, text=True, check=True).stdout
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
        for name, program in programs.items():
            archive.add(program, f"bin/{name}")
        for library in sorted(set(re.findall(r"(/\S+) \(0x", linked))):
            archive.add(library)
    return image_archive([TAR_IMAGE], layer.getvalue(), {"Env": ["PATH=/bin"]})


def join(node: Node, plane: control_planes.ControlPlane) -> None:
    """Move the kubelet from Kybern's control plane to Kubernetes'."""
    node.kill_agent()
    Side(node.lab.kubeconfig, "default").kubectl("delete", "node", node.name)
    (node.lab.etc(node.name) / "kubeconfig").write_text(yaml.safe_dump(yaml.safe_load(plane.kubeconfig.read_text())))
    # Only the lab reaches its port.
    access = {"authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}}
    node.configure("kubelet.yaml", {"enableServer": True, "authorization": {"mode": "AlwaysAllow"}, **access})
    node.command.append(f"--cert-dir={node.lab.run_folder / node.name / 'kubelet-pki'}")
    node.start_agent()
    socket = daemons.socket_path(node.lab, node.name, "containerd")
    subprocess.run(["ctr", "-a", socket, "-n", "k8s.io", "images", "import", "-"], input=tar_image(), check=True)


def add_volumes(side: Side, folder: Path) -> None:
    """Create k3s' storage class, and volumes for two namespaces."""
    marked = {"name": "local-path", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    items: list[object] = [
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": marked,
            "provisioner": "example.org/none",
        }
    ]
    for number in range(2 * REPLICAS):
        (folder / str(number)).mkdir(parents=True)
        spec = {
            "storageClassName": "local-path", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": str(folder / str(number))},
        }  # fmt: skip
        items.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"v{number}"}, "spec": spec})
    side.kubectl("create", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


def there_and_back(kubernetes: Path, kybern: Path, folder: Path) -> None:
    """Tell the story. Each cluster adds a row to each volume, and upgrades the release."""
    (chart := folder / "chart/templates").mkdir(parents=True)
    (chart / "all.yaml").write_text(CHART)
    (chart.parent / "Chart.yaml").write_text("{apiVersion: v2, name: db, version: 1.0.0}")
    source = Side(kubernetes, "shop")
    add_volumes(source, folder / "volumes")
    source.upgrade(chart.parent, "first", "local-path")
    source.in_pods(_FILL)
    for step, (target, storage_class) in enumerate(
        ((Side(kybern, "shop"), "local"), (Side(kubernetes, "back"), "local-path"))
    ):
        digests = source.in_pods(f"echo $(hostname) {step} >>rows; {_DIGEST}")
        source.move("export", source.namespace, folder / str(step), "--stop")
        target.move("import", folder / str(step), "-n", target.namespace)
        assert target.in_pods(_DIGEST) == digests
        rows = ["".join(f"db-{n} {row}\n" for row in range(step + 1)) for n in range(REPLICAS)]
        assert target.in_pods("wget -qO- http://127.0.0.1:8080/rows") == rows
        target.upgrade(chart.parent, f"after-{step}", storage_class)
        print(f"move {step + 1}: the files agree, the pods answer with their rows, and helm upgrades", flush=True)
        source = target


async def play(tools: Path, kubelet: Node, folder: Path) -> None:
    flags = {control_planes.API_SERVER: ["--kubelet-preferred-address-types=InternalIP"]}
    address = kubelet.lab.subnet.machine
    async with control_planes.kubernetes(tools, folder / "kubernetes", address=address, flags=flags) as plane:
        await asyncio.to_thread(join, kubelet, plane)
        await asyncio.to_thread(there_and_back, plane.kubeconfig, kubelet.lab.kubeconfig, folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kubernetes", type=Path, metavar="FOLDER", help="of the programs (default: from conda-forge)")
    tools = control_planes.programs(parser.parse_args().kubernetes)
    # The lab's hosts share the folder for temporary files.
    with tempfile.TemporaryDirectory() as folder, two_nodes(tools / "kubelet") as (_, kubelet):
        asyncio.run(play(tools, kubelet, Path(folder)))


if __name__ == "__main__":
    main()
