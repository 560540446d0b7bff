"""What runs on the cluster: a shop that CI deploys, its previews, a database and a nightly job."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

from tests.lab.machines import stand_ins
from tests.lab.machines.hosts import resize
from tests.lab.machines.year.world import ADDRESSES, World

BUILDS_PER_MONTH = 3
_BUILD_SIZE = 16 << 20
# A disk has room for this many builds before its node evicts pods, which is fewer than the story makes.
_ROOM_IN_BUILDS = 36
_USABLE_SHARE = 0.85
# The hosts share this machine's processors with each other.
_PATIENT = "--set node_grace_period=30 --set leader_lease=10"
_SETTINGS = (
    "volume_backup.destination=/mnt/backup",
    # A month has one backup and three builds here, and the masters look for old builds only every few months.
    "volume_backup.keep_last=1",
    "volume_backup.keep_daily=0",
    "volume_backup.keep_weekly=0",
    "volume_backup.keep_monthly=0",
    "'volume_backup.check_schedule=0 0 1 1,7 *'",
    "reboots.hours=03:00-05:00",
    "alerts.secret=alerts",
)
_SQL = "kubectl exec db-0 -- psql --username=postgres --tuples-only --no-align --command"
_AS_CI = "set -e; export CI=true KUBECONFIG=ci.secret"
_TOKEN = "/var/run/secrets/kubernetes.io/serviceaccount/token"
_NIGHTLY = """
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: 0 2 * * *
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers:
          - name: report
            image: postgres:17
            command: [sh, -c, "until psql --host=db --username=postgres --command='table months'; do sleep 2; done"]
            env: [{name: PGPASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}]
"""
_DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  revisionHistoryLimit: 2
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: shop, image: IMAGE, readinessProbe: {httpGet: {port: 8080}, periodSeconds: 2}}]
"""
_SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {type: NodePort, selector: {app: shop}, ports: [{port: 8080, nodePort: 30080}]}
"""


def set_up(world: World) -> None:
    """The first day, whose commands do not count."""
    laptop = world.laptop
    world.start_ssh()
    laptop(f"kybern cluster up root@{ADDRESSES['m1']} root@{ADDRESSES['n1']} {_PATIENT}", 900)
    # The store's snapshots follow the monotonic clock, on which the six hours between two would never pass.
    world.servers["m1"]("""sed -i 's/^backup_interval_seconds:.*/backup_interval_seconds: 20/' /etc/kybern/store.yaml
        systemctl restart kybern-store""")
    laptop.wait_until("kubectl get namespaces")
    laptop(f"""set -e
        kubectl -n kube-system create secret generic alerts --from-literal=phone=json://{world.receiver.address}/
        kybern config set {" ".join(_SETTINGS)}
        # A release without this setting keeps all builds.
        kybern config set image_keep_last={BUILDS_PER_MONTH} image_ttl=86400 || true
        kybern image push --archive postgres.tar
        awk '/^---/ && ++n == 3 {{exit}} 1' examples/tutorial/guestbook.yaml | kubectl apply --filename -
        kybern user add ci --role cluster-admin --all-namespaces --out ci.secret
        kubectl create clusterrole previews --verb=create,get,list,watch,delete --resource=namespaces
        for role in previews kybern:image-pusher; do
          kubectl create clusterrolebinding ci-$role --clusterrole=$role --serviceaccount=kybern-users:ci
        done""")
    laptop.wait_until(f"{_SQL} 'select 1'")
    laptop(f"{_SQL} 'create table months (name text)'")
    _deploy(world, "default")
    laptop.apply(f"{_NIGHTLY}---{_SERVICE}")
    laptop("kybern backup run")
    # Either node may run the database's image.
    used = max(shutil.disk_usage(disk).used for disk in world.disks.values())
    for disk in world.disks.values():
        resize(disk, int((used + _ROOM_IN_BUILDS * _BUILD_SIZE) / _USABLE_SHARE))


def run_ci(world: World, month: int) -> None:
    """A month's builds: one for a preview, which replaces the last one, and the others for the shop."""
    world.laptop(f"""{_AS_CI}; kubectl delete namespace --selector preview --wait=false
        kubectl create --filename - <<<'{{"apiVersion": "v1", "kind": "Namespace",
          "metadata": {{"name": "preview-{month}", "labels": {{"preview": ""}}}}}}'""")
    _deploy(world, f"preview-{month}")
    for _ in range(BUILDS_PER_MONTH - 1):
        _deploy(world, "default")


def _deploy(world: World, namespace: str) -> None:
    """The job of docs/images.md."""
    world.builds += 1
    image = f"shop:{world.builds}"
    (world.laptop.home / "build.tar").write_bytes(stand_ins.build_of(image, _BUILD_SIZE - _busybox_size()))
    (world.laptop.home / "shop.yaml").write_text(_DEPLOYMENT.replace("IMAGE", f"'{image}'"))
    world.laptop(f"""{_AS_CI}; kybern image push --archive build.tar
        kubectl -n {namespace} apply --filename shop.yaml
        kubectl -n {namespace} rollout status deployment/shop --timeout=3m""")


def _busybox_size() -> int:
    return Path(shutil.which("busybox") or "busybox").stat().st_size


def add_row(world: World, row: str) -> None:
    world.laptop(f"""{_SQL} "insert into months values ('{row}')" """)
    world.rows.append(row)


def reports(world: World) -> set[str]:
    """The nightly jobs that have succeeded."""
    return {job["metadata"]["name"] for job in world.laptop.get("jobs") if job["status"].get("succeeded")}


def backups(world: World) -> dict[str, set[str]]:
    """The snapshots on the share: those of the database's namespace, and those of the cluster."""
    return {name: set(os.listdir(world.share / name / "snapshots")) for name in ("default", "_cluster")}  # noqa: PTH208


def is_down(world: World) -> str:
    """What does not serve, if anything."""
    if world.laptop.run(f"{_SQL} 'select 1'").returncode:
        return "the database does not answer"
    for name, host in world.servers.items():
        ask = host.outside("curl", "--silent", "--noproxy", "*", "--max-time", "2", f"http://{host.address}:30080/")
        if (
            answer := subprocess.run(ask, capture_output=True, text=True, check=False).stdout
        ) != f"shop:{world.builds}":
            return f"the shop answers {answer!r} at {name}"
    return ""


def assert_unharmed(world: World) -> None:
    """All rows are there, no pod was evicted, and the token that the database's pod has read at its start works."""
    laptop = world.laptop
    assert laptop(f"{_SQL} 'table months'").split() == world.rows
    evictions = laptop.get("events --all-namespaces --field-selector reason=Evicted")
    assert not evictions, [event["message"] for event in evictions]
    pods = laptop.get("pods --all-namespaces")
    assert not [pod["metadata"]["name"] for pod in pods if pod["status"].get("reason") == "Evicted"]
    (uid,) = (pod["metadata"]["uid"] for pod in pods if pod["metadata"]["name"] == "db-0")
    if uid not in world.tokens:
        world.tokens[uid] = laptop(f"kubectl exec db-0 -- head {_TOKEN}").strip()
    done = laptop.run(f"kubectl --token {world.tokens[uid]} get --raw /api")
    assert done.returncode == 0, f"the first token of a running pod is refused: {done.stderr}"


def builds_gone_by_themselves(world: World) -> int:
    """How many builds have left the cluster without a command of the operator."""
    removed = _builds_in("".join(output for _, output in world.typed))
    return world.builds - len(pushed_builds(world) | removed)


def pushed_builds(world: World) -> set[str]:
    """The builds that the cluster holds."""
    return _builds_in(world.laptop("kybern image list"))


def named_builds(world: World) -> set[str]:
    """The builds that run, or to which a Deployment can roll back."""
    return _builds_in(world.laptop("kubectl get replicasets --all-namespaces --output wide"))


def _builds_in(output: str) -> set[str]:
    return set(re.findall(r"\bshop:\d+", output))


def stored_layers(world: World) -> dict[str, int]:
    """How many large layers of pushed images each server has. A build adds one."""
    find = f"find /var/lib/kybern/node/image-blobs -ignore_readdir_race -type f -size +{_BUILD_SIZE // 2}c"
    return {name: len(host(find).splitlines()) for name, host in world.servers.items()}


def assert_restores(world: World) -> None:
    """The last scheduled backup has all rows."""
    world.laptop(f"{_SQL} 'truncate months' && kybern backup volume restore data-db-0 --overwrite", 600)
    world.laptop.wait_until(f"{_SQL} 'select 1'")
    assert_unharmed(world)
