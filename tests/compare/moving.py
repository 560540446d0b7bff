"""Moves a namespace from Kubernetes into Kybern and out again: `python -m tests.compare.moving`, as root.

A lab has Kybern's master and the node n1. Its n2 runs the real kubelet, for Kubernetes' own control plane. That cluster
has no add-ons, so its volumes are made by hand, and a line in /etc/hosts stands in for DNS and kube-proxy. The
namespace has the tutorial's guest book with PostgreSQL, and a Helm release with a StatefulSet of three. At the end
Kybern is switched off, and the namespace leaves once more, from a backup in S3. It needs `helm` and `minio`.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
from dataclasses import dataclass, field, replace
from pathlib import Path

import yaml

from kybern.formats.image_archive import image_archive
from lab.cluster import daemons
from lab.kubectl import ensure_kubectl
from tests.compare import control_planes
from tests.compare.node.nodes import Node, two_nodes
from tests.lab import s3
from tests.lab.machines import stand_ins
from tests.ports import free_ports

TAR_IMAGE = "docker.io/kybern/tar:1"
REPLICAS = 3
TIMEOUT = 300
CLAIMS = ("data-db-0", *(f"data-notes-{n}" for n in range(REPLICAS)))
PUSHED = ("docker.io/library/guestbook:1", "docker.io/library/postgres:17")
CHART = """
apiVersion: v1
kind: Secret
metadata: {name: notes}
stringData: {password: "{{ .Values.password }}"}
---
apiVersion: v1
kind: Service
metadata: {name: notes}
spec: {selector: {app: notes}, ports: [{port: 8080}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: notes}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: notes}}
  template:
    metadata: {labels: {app: notes}, annotations: {revision: "{{ .Release.Revision }}"}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: notes
        image: kybern/busybox:1
        command: [httpd, -f, -p, "8080", -h, /data]
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: notes, key: password}}}]
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: "{{ .Values.class }}", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"""
_FILL = "mkdir own; head -c 3000000 /dev/urandom >own/large; ln own/large hard; ln -s /etc link; chown -R 70:71 own"
_DIGEST = "find . | sort | xargs stat -c '%N %u:%g %a %h %Y'; find . -type f | sort | xargs sha256sum"


@dataclass(frozen=True)
class Side:
    """A cluster with its only node, and the name that the namespace has there."""

    kubeconfig: Path
    node: Node
    namespace: str

    @property
    def is_kybern(self) -> bool:
        return not self.node.command

    def run(self, *command: object, stdin: str = "") -> str:
        """Run kubectl, helm or kybern against the cluster."""
        variables = os.environ | s3.KEYS | {"KUBECONFIG": str(self.kubeconfig), "HOME": str(self.kubeconfig.parent)}
        words = list(map(str, command))
        return subprocess.run(words, input=stdin, env=variables, stdout=subprocess.PIPE, text=True, check=True).stdout

    def kubectl(self, *words: object, stdin: str = "") -> str:
        return self.run(ensure_kubectl(), "-n", self.namespace, *words, stdin=stdin)

    def kybern(self, *words: object, stdin: str = "") -> None:
        print(self.run(Path(sys.executable).with_name("kybern"), *words, stdin=stdin), end="", flush=True)

    def move(self, *words: object, stdin: str = "") -> None:
        self.kybern("namespace", *words, "--image", TAR_IMAGE, stdin=stdin)

    def wait_for(self, workload: str) -> None:
        self.kubectl("rollout", "status", workload, f"--timeout={TIMEOUT}s")

    def in_pods(self, script: str) -> list[str]:
        """What a script prints in the volume of each pod of the release, once they are ready."""
        self.wait_for("statefulset/notes")
        return [self.kubectl("exec", f"notes-{n}", "--", "sh", "-ec", f"cd /data; {script}") for n in range(REPLICAS)]

    def guest_book(self, entry: str = "") -> list[str]:
        """Add an entry if there is one, and return all. Kybern is asked through its Ingress."""
        self.wait_for("statefulset/db")
        self.wait_for("deployment/guestbook")
        url = "http://127.0.0.1/"
        if not self.is_kybern:
            pods = "--field-selector=status.phase=Running", "-o=jsonpath={.items[0].status.podIP}"
            database, web = (self.kubectl("get", "pods", f"-l=app={app}", *pods) for app in ("db", "guestbook"))
            self.node.run("sh", "-ec", f"echo {database} db | tee -a /var/lib/kubelet/pods/*/etc-hosts")
            url = f"http://{web}:8080/"
        page = self.fetch(url, "--retry", "30", "--retry-delay", "1", "--retry-all-errors")
        return (self.fetch(url, "-d", entry) if entry else page)[1:]

    def address(self, pod: str) -> str:
        return self.kubectl("get", "pod", pod, "-o=jsonpath={.status.podIP}")

    def fetch(self, url: str, *options: str) -> list[str]:
        """The lines of a page, as the node gets them."""
        host = "Host: guestbook.example.org"
        return self.node.run("curl", "-fsS", "-m", "20", "--noproxy", "*", "-H", host, url, *options).splitlines()

    def digests(self) -> list[str]:
        """A line for each file of each claim, with its owner, mode, links and time, and one with its SHA-256."""
        reader = {
            "name": "reader", "image": "kybern/busybox:1", "command": ["sleep", "600"],
            "volumeMounts": [{"name": c, "mountPath": f"/claims/{c}", "readOnly": True} for c in CLAIMS],
        }  # fmt: skip
        volumes = [{"name": c, "persistentVolumeClaim": {"claimName": c}} for c in CLAIMS]
        spec = {"containers": [reader], "volumes": volumes, "terminationGracePeriodSeconds": 1}
        self.create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "reader"}, "spec": spec})
        self.kubectl("wait", "pod/reader", "--for=condition=Ready", f"--timeout={TIMEOUT}s")
        lines = self.kubectl("exec", "reader", "--", "sh", "-ec", f"cd /claims; {_DIGEST}").splitlines()
        self.kubectl("delete", "pod/reader")
        assert any(line.endswith("/PG_VERSION") for line in lines), lines
        # The first line is that of the folder /claims, which belongs to the container.
        return lines[1:]

    def create(self, *items: object) -> None:
        self.kubectl("create", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def upgrade(self, chart: Path, password: str) -> None:
        """Install or upgrade the release, which replaces its pods."""
        values = f"password={password},class={'local' if self.is_kybern else 'local-path'}"
        where = "-n", self.namespace, "--create-namespace"
        self.run("helm", "upgrade", "--install", "notes", chart, *where, "--set", values)
        assert self.in_pods("echo $PASSWORD") == [f"{password}\n"] * REPLICAS


def tar_image() -> bytes:
    """An image with this machine's GNU tar, since no registry is reachable."""
    layer, programs = io.BytesIO(), {name: str(shutil.which(name)) for name in ("tar", "sh", "sleep", "sync")}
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
    Side(node.lab.kubeconfig, node, "default").kubectl("delete", "node", node.name)
    (node.lab.etc(node.name) / "kubeconfig").write_text(yaml.safe_dump(yaml.safe_load(plane.kubeconfig.read_text())))
    # Only the lab reaches its port.
    access = {"authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}}
    node.configure("kubelet.yaml", {"enableServer": True, "authorization": {"mode": "AlwaysAllow"}, **access})
    node.command.append(f"--cert-dir={node.lab.run_folder / node.name / 'kubelet-pki'}")
    node.start_agent()
    ctr(node, "import", "-", stdin=tar_image())


def ctr(node: Node, *words: object, stdin: bytes = b"") -> None:
    """Run a command of `ctr images` on a node's containerd."""
    socket = daemons.socket_path(node.lab, node.name, "containerd")
    command = ["ctr", "-a", str(socket), "-n", "k8s.io", "images", *map(str, words)]
    subprocess.run(command, input=stdin, stdout=subprocess.DEVNULL, check=True)


def imitate_k3s(side: Side, folder: Path) -> None:
    """Create k3s' default classes, and volumes for three namespaces."""

    def default(group: str, kind: str, name: str) -> dict[str, object]:
        metadata = {"name": name, "annotations": {f"{kind.lower()}.kubernetes.io/is-default-class": "true"}}
        return {"apiVersion": f"{group}.k8s.io/v1", "kind": kind, "metadata": metadata}

    items = [
        default("storage", "StorageClass", "local-path")
        | {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"},
        default("networking", "IngressClass", "traefik") | {"spec": {"controller": "traefik.io/ingress-controller"}},
    ]
    for number in range(3 * len(CLAIMS)):
        (folder / str(number)).mkdir(parents=True)
        spec = {
            "storageClassName": "local-path", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": str(folder / str(number))},
        }  # fmt: skip
        items.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"v{number}"}, "spec": spec})
    side.create(*items)


@dataclass
class Story:
    """What the applications must have: each cluster adds a row to each of them."""

    folder: Path
    rows: list[str] = field(default_factory=list)

    def install(self, source: Side, kybern: Side) -> None:
        (templates := self.folder / "chart/templates").mkdir(parents=True)
        (templates / "all.yaml").write_text(CHART)
        (templates.parent / "Chart.yaml").write_text("{apiVersion: v2, name: notes, version: 1.0.0}")
        imitate_k3s(source, self.folder / "volumes")
        for archive in (stand_ins.postgres(), stand_ins.guest_book()):
            ctr(source.node, "import", "-", stdin=archive)
            (self.folder / "image.tar").write_bytes(archive)
            kybern.kybern("image", "push", "--archive", self.folder / "image.tar")
        source.upgrade(templates.parent, "first")
        source.kubectl("apply", "-f", control_planes.ROOT / "examples/tutorial/guestbook.yaml")
        source.in_pods(_FILL)

    def add_row(self, side: Side, row: str) -> None:
        self.rows.append(row)
        side.in_pods(f"echo $(hostname) {row} >>rows")
        assert side.guest_book(row) == self.rows

    def leave(self, source: Side, name: str) -> list[str]:
        """Export the namespace, and return the digests of its files."""
        source.move("export", source.namespace, self.folder / name, "--stop")
        return source.digests()

    def back_up(self, kybern: Side, bucket: str) -> list[str]:
        """Back the cluster up, and return the digests of the files. PostgreSQL rests, so that they hold still."""
        keys = (f"--from-literal={name}={value}" for name, value in s3.KEYS.items())
        kybern.kubectl("-n", "kube-system", "create", "secret", "generic", "volume-backup-credentials", *keys)
        kybern.kybern("config", "set", f"volume_backup.destination={bucket}")
        kybern.kubectl("scale", "statefulset/db", "--replicas=0")
        kybern.kubectl("wait", "pod/db-0", "--for=delete", f"--timeout={TIMEOUT}s")
        digests = kybern.digests()
        kybern.kybern("backup", "run")
        kybern.kubectl("scale", "statefulset/db", "--replicas=1")
        assert kybern.guest_book() == self.rows
        return digests

    def arrive(self, target: Side, name: str, digests: list[str]) -> None:
        """Import an export, and check everything that has arrived."""
        folder = self.folder / name
        if not target.is_kybern:
            # The kubelet's images are replaced by the exported ones.
            ctr(target.node, "remove", "--sync", *PUSHED)
            archives = list(folder.glob("images/*.tar"))
            assert len(archives) == len(PUSHED), archives
            for archive in archives:
                ctr(target.node, "import", archive)
        # PostgreSQL changes its files when it starts, so a second run of the import brings it.
        (database,) = folder.glob("manifests/*-statefulset-db.yaml")
        aside = database.rename(self.folder / "aside")
        target.move("import", folder, "-n", target.namespace)
        differences = sorted({*target.digests()} ^ {*digests})
        assert not differences, differences[:20]
        aside.rename(database)
        target.move("import", folder, "-n", target.namespace)
        if not yaml.safe_load(database.read_text())["spec"]["replicas"]:
            assert name == "saved"
            target.kubectl("scale", "statefulset/db", "--replicas=1")
        assert target.guest_book() == self.rows
        rows = [[f"notes-{n} {row}" for row in self.rows] for n in range(REPLICAS)]
        target.upgrade(self.folder / "chart", f"after-{name}")
        assert [target.fetch(f"http://{target.address(f'notes-{n}')}:8080/rows") for n in range(REPLICAS)] == rows
        print(f"{name}: {len(digests)} lines of digests agree, all answer with {self.rows}, helm upgrades", flush=True)


def switch_off(kybern: Side) -> None:
    """Kill the daemons of the cluster."""
    kybern.node.kill_agent()
    for daemon in ("master", "store"):
        daemons.stop(kybern.node.lab, "m1", daemon, signal.SIGKILL, 60)


def there_and_back(kubernetes: Side, kybern: Side, folder: Path, bucket: str) -> None:
    """Tell the story."""
    story = Story(folder)
    story.install(kubernetes, kybern)
    story.add_row(kubernetes, "kubernetes")
    story.arrive(kybern, "in", story.leave(kubernetes, "in"))
    story.add_row(kybern, "kybern")
    saved = story.back_up(kybern, bucket)
    secret = "-n", "kube-system", "get", "secret/volume-backup-password"
    password = kybern.kubectl(*secret, "-o=go-template={{.data.password | base64decode}}")
    story.arrive(replace(kubernetes, namespace="back"), "out", story.leave(kybern, "out"))
    switch_off(kybern)
    kybern.move("export", kybern.namespace, folder / "saved", "--from", bucket, stdin=password)
    story.arrive(replace(kubernetes, namespace="saved"), "saved", saved)


async def play(tools: Path, ours: Node, kubelet: Node, folder: Path) -> None:
    flags = {control_planes.API_SERVER: ["--kubelet-preferred-address-types=InternalIP"]}
    lab, (port,) = ours.lab, free_ports(1)
    address = lab.subnet.machine
    (folder / "buckets/backups").mkdir(parents=True)
    async with control_planes.kubernetes(tools, folder / "kubernetes", address=address, flags=flags) as plane:
        await asyncio.to_thread(join, kubelet, plane)
        sides = Side(plane.kubeconfig, kubelet, "shop"), Side(lab.kubeconfig, ours, "shop")
        with s3.server(f"{address}:{port}", folder):
            await asyncio.to_thread(there_and_back, *sides, folder, f"s3:http://{address}:{port}/backups")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kubernetes", type=Path, metavar="FOLDER", help="of the programs (default: from conda-forge)")
    tools = control_planes.programs(parser.parse_args().kubernetes)
    # The lab's hosts share the folder for temporary files.
    with tempfile.TemporaryDirectory() as folder, two_nodes(tools / "kubelet") as nodes:
        asyncio.run(play(tools, *nodes, Path(folder)))


if __name__ == "__main__":
    main()
