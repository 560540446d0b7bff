"""One round of what a team does to its cluster. Each round uses names that no earlier one had."""

from __future__ import annotations

import io
import os
import tarfile
from typing import Any

from kybern.formats.image_archive import image_archive
from kybern.host import example_images
from tests.fault.alerts.site import Site, deployment, named_app, service, shell

_BUILD_BYTES = 1 << 20
_ROUNDS_PER_BACKUP = 4
_SHOP = "shop"


def prepare(site: Site) -> None:
    """Start what lives through all rounds: alerts, backups, a pod that writes to a claim, and a CronJob."""
    urls = f"--from-literal=hook={site.inbox.url} --from-literal=heartbeat={site.inbox.heartbeat_url}"
    site.sh(f"kubectl -n kube-system create secret generic alerts {urls}")
    site.sh(f"mkdir {site.folder}/backups")
    site.sh(f"kybern config set alerts.secret=alerts volume_backup.destination={site.folder}/backups")
    site.sh("kybern alert test")
    site.apply("database", *_with_claim("while :; do date | tee -a /data/rows; sleep 5; done"))
    job = {"spec": {"template": {"spec": _one_off()}}}
    site.apply("database", named_app("batch/v1", "CronJob", spec={"schedule": "* * * * *", "jobTemplate": job}))
    site.rolled_out("database")


def play_round(site: Site, number: int) -> None:
    """Deploy a new build with a migration, replace the preview, look at the cluster, and now and then back it up."""
    archive = site.folder / "build.tar"
    archive.write_bytes(_build(f"shop:{number}"))
    site.sh(f"kybern image push --archive {archive}")
    migration = {"ttlSecondsAfterFinished": 30, "template": {"spec": _one_off()}}
    job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": f"migrate-{number}"}, "spec": migration}
    site.apply(_SHOP, deployment({"image": f"shop:{number}"}, replicas=2), service(), _ingress("shop"), job)
    preview = f"preview-{number}"
    secret = named_app("v1", "Secret", stringData={"password": os.urandom(16).hex()})
    site.apply(preview, *_with_claim("date >/data/rows; exec hello"), service(), _ingress(preview), secret)
    site.sh(f"kubectl delete namespace preview-{number - 1} --ignore-not-found --wait=false")
    site.rolled_out(_SHOP)
    site.rolled_out(preview)
    site.sh("kubectl -n database logs deployment/app --tail=20; kubectl -n database exec deployment/app -- true")
    site.sh("kubectl get --raw /kybern/v1/health; kubectl get --raw /metrics; kubectl get pods,events -A")
    if number % _ROUNDS_PER_BACKUP == 0:
        site.sh("kybern backup run")


def _build(name: str) -> bytes:
    """The example image, with a file that no other build has."""
    layer = io.BytesIO(example_images.images()[0].layer)
    with tarfile.open(fileobj=layer, mode="a") as archive:
        entry = tarfile.TarInfo("build")
        entry.size = _BUILD_BYTES
        archive.addfile(entry, io.BytesIO(os.urandom(_BUILD_BYTES)))
    return image_archive([name], layer.getvalue(), {"Cmd": ["/bin/hello"], "Env": [f"PATH={example_images.PATH}"]})


def _one_off() -> dict[str, Any]:
    return {"restartPolicy": "Never", "containers": [{"name": "c", **shell("date")}]}


def _with_claim(script: str) -> list[dict[str, Any]]:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
    container = shell(script, volumeMounts=[{"name": "data", "mountPath": "/data"}])
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "app"}}]
    return [named_app("v1", "PersistentVolumeClaim", spec=spec), deployment(container, 1, volumes=volumes)]


def _ingress(host: str) -> dict[str, Any]:
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "app", "port": {"number": 8080}}}}
    rules = [{"host": f"{host}.test", "http": {"paths": [path]}}]
    return named_app("networking.k8s.io/v1", "Ingress", spec={"rules": rules})
