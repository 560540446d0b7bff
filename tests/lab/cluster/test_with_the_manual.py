"""The commands of the pages about the lab and about daily use, typed on a lab."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.lab.cluster.clusters import Cluster
from tests.manual import ROOT, session, typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

RESET_OF_A_DATABASE = session("docs/compose.md", "Reset a database")
WITH_A_CLAIM = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: web-1}
spec:
  nodeSelector: {kubernetes.io/hostname: n1}
  tolerations: [{operator: Exists}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers: [{name: web, image: "kybern/hello:1", volumeMounts: [{name: data, mountPath: /data}]}]
"""


def test_the_pages_about_daily_use(cluster: Cluster, tmp_path: Path) -> None:
    # What the pages' examples refer to.
    (tmp_path / "compose.yaml").write_text("name: manual\nservices: {web: {image: 'kybern/hello:1'}}\n")
    (tmp_path / "scenario.yaml").write_text("nodes: [{count: 2}]\nworkloads: [{name: web, replicas: 2}]\n")
    commands = [
        "kubectl create namespace shop",
        "kubectl label node n1 topology.kubernetes.io/zone=a",
        *(f"kubectl -n {name} create deployment web --image=kybern/hello:1" for name in ("default", "shop")),
        f"echo '{WITH_A_CLAIM}' | kubectl apply --filename -",
        "kubectl create deployment new --image=kybern/hello:1 --dry-run=client --output yaml >new.yaml",
        "kybern store snapshot save store.snapshot",
        *session("docs/monitoring.md", "Dashboard: the web interface"),
        *session("docs/placement.md", "Options of a simulation"),
        *session("docs/monitoring.md", "Monitor metrics with Prometheus"),
        *session("docs/troubleshooting.md", "Ask where the time went"),
        *session("docs/resources.md", "Usage history"),
        *session("docs/compose.md", "What an apply does"),
        *session("docs/networking.md"),
        "kybern config unset trusted_networks",
        typed("kubectl create ingress hello --rule='hello.example/*=hello:80'"),
        *session("docs/ingress.md", "Reserved hosts"),
        *session("docs/https.md", "Name your DNS provider"),
        *session("docs/https.md", "Ask for a wildcard"),
        *session("docs/backup.md", "Destinations"),
        *session("docs/https.md", "Redirect HTTP to HTTPS"),
        *session("docs/ingress.md", "If it forwards TCP"),
        *session("docs/ingress.md", "If it speaks HTTP"),
        "kybern config unset ingress",
    ]
    try:
        _type(cluster, commands, tmp_path)
    finally:
        cluster.kubectl("label", "node", "n1", "topology.kubernetes.io/zone-")
        created = ("hpa/web", "deployment/web", "ingress/hello", "pod/web-1", "pvc/data", "namespace/shop")
        cluster.kubectl("delete", *created, "ingress/shop", "clusterrolebinding/prometheus", "--ignore-not-found")
        secrets = ("secret/acme-dns-credentials", "secret/volume-backup-credentials")
        cluster.kubectl("delete", *secrets, "--namespace=kube-system", "--ignore-not-found")


def test_the_reset_of_a_database_empties_its_volume(cluster: Cluster, tmp_path: Path) -> None:
    db = "{image: 'kybern/busybox:1', command: sleep 3600, stop_grace_period: 1s, volumes: ['db:/data']}"
    (tmp_path / "compose.yaml").write_text(f"name: shop\nservices: {{db: {db}}}\nvolumes: {{db: {{}}}}\n")
    in_db = "kybern compose exec -T db sh -c"
    fill = ["kybern compose up --wait", f"{in_db} 'echo >/data/row'"]
    try:
        _type(cluster, [*fill, *RESET_OF_A_DATABASE, f"{in_db} 'test ! -e /data/row'"], tmp_path)
    finally:
        cluster.kubectl("delete", "namespace/shop", "--ignore-not-found")


@pytest.mark.failover
def test_what_to_try_on_a_lab(hello: Cluster) -> None:
    try:
        _type(hello, session("docs/lab.md", "What to try")[1:], ROOT)
    finally:
        hello.repair()
        hello.kubectl("delete", "deployment,service", "web", "--ignore-not-found")


def _type(cluster: Cluster, commands: Sequence[str], folder: Path) -> None:
    """Run commands on the tests' lab instead of the user's, and without waiting for more of a log."""
    name = f" --name {cluster.command.name}"
    setup = session("docs/lab.md", "What to try")[0].replace(" env", f" env{name}")
    exports = _bash(f"{setup}; export -p | grep -E ' (KUBE|KYBERN|ETCDCTL|PATH=)'", ROOT).stdout
    assert str(cluster.lab.kubeconfig) in exports
    exports += f"export DOCKER_HOST=unix://{cluster.lab.run_folder / cluster.lab.file.nodes[0] / 'docker.sock'}"
    for command in commands:
        line = command.removeprefix("sudo ").replace(" --follow", "") + name * command.startswith("kybern-lab ")

        def works(line: str = line) -> bool:
            done = _bash(f"{exports}\n{line}", folder)
            print(done.stderr, end="")
            return done.returncode == 0

        # People type more slowly: a pod or a leader may not be there yet.
        cluster.until(works, command)


def _bash(script: str, folder: Path) -> subprocess.CompletedProcess[str]:
    command = ["bash", "-c", script]
    return subprocess.run(command, cwd=folder, input="exit\n", capture_output=True, text=True, check=False)
