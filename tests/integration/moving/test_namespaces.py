"""A namespace goes into a folder and into another namespace, on a real API server."""

# ruff: noqa: ASYNC240

from __future__ import annotations

import base64
import gzip
import json
from collections.abc import Collection
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from cli.data.moving import folder, namespace_export, sources, stopped_workloads
from cli.data.moving.namespace_import import Importer, Options
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records.backups.volume_backups import SCHEDULE
from kybern.backups.restore.helm_releases import SECRET_TYPE
from kybern.client.interface import PatchType
from kybern.document import Document
from kybern.errors import UserError
from kybern.formats import manifest_yaml
from tests.integration.logs.site import make
from tests.integration.moving.other_cluster import OtherNodes, Said, with_defaults
from tests.integration.moving.rig import Site, fill, listing

pytestmark = [pytest.mark.needs("namespaces"), pytest.mark.slow]

_RELEASE = base64.b64encode(base64.b64encode(gzip.compress(b'{"namespace": "shop"}'))).decode()
_POD = "{metadata: {labels: {app: db}}, spec: {containers: [{name: main, image: db}]}}"
SHOP = f"""
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: db}}
spec:
  replicas: 2
  selector: {{matchLabels: {{app: db}}}}
  template: {_POD}
  volumeClaimTemplates:
  - metadata: {{name: data}}
    spec: {{storageClassName: local-path, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
---
apiVersion: v1
kind: Service
metadata: {{name: db}}
spec: {{type: NodePort, selector: {{app: db}}, ports: [{{port: 80}}]}}
---
apiVersion: v1
kind: Secret
metadata: {{name: sh.helm.release.v1.db.v1}}
type: {SECRET_TYPE}
data: {{release: {_RELEASE}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{name: mail}}
spec:
  schedule: "@daily"
  jobTemplate: {{spec: {{template: {{spec: {{restartPolicy: Never, containers: [{{name: main, image: db}}]}}}}}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: shop}}
spec: {{ingressClassName: traefik, defaultBackend: {{service: {{name: db, port: {{number: 80}}}}}}}}
"""
CLAIMS = ("data-db-0", "data-db-1")


@pytest.fixture
async def shop(site: Site) -> Site:
    await site.namespace("shop")
    for claim in CLAIMS:
        ((await site.claim("shop", claim)) / "rows").write_text(claim)
    async with site.api() as api:
        for document in manifest_yaml.load_all(SHOP):
            resource = next(r for r in resources.BUILT_IN if r.kind == document["kind"] and r.group != "extensions")
            name = document["metadata"]["name"]
            await api.patch(resource, name, document, "shop", type=PatchType.APPLY, manager="helm")
    marked = {"name": "nginx", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}
    await make(site.world, resources.INGRESS_CLASSES, {"metadata": marked, "spec": {"controller": "example.org/x"}})
    return site


async def export(site: Site, path: Path, *, bearer: str = "", stop: bool = False, skip: Collection[str] = ()) -> str:
    said = Said()
    async with site.api(bearer) as api:
        stopper = (lambda own: stopped_workloads.stop(api, "shop", own, said)) if stop else None
        await namespace_export.export(sources.Cluster(api, "shop", "tar", said), path, said, skip=skip, stop=stopper)
    return said.text


async def import_(site: Site, path: Path, namespace: str = "copy", **options: Any) -> str:
    with_defaults(path, StorageClass="local-path", IngressClass="traefik")
    async with site.api() as api:
        await Importer(api, path, Options(namespace, **options), said := Said()).run()
    return said.text


def other_nodes(site: Site, monkeypatch: pytest.MonkeyPatch) -> OtherNodes:
    (nodes := OtherNodes(site.folder / "volumes")).install(monkeypatch)
    return nodes


def read(site: Site, resource: resources.Resource, name: str, namespace: str = "copy") -> Document:
    return site.world.client.read(resource, name, namespace if resource.namespaced else "") or {}


async def test_a_namespace_leaves_kybern_and_arrives_elsewhere(
    shop: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(shop.folder / "volumes/shop-data-db-0")
    notes = {"metadata": {"annotations": {SCHEDULE: "@daily", "example.org/mine": "kept"}}}
    await shop.world.client.patch(PERSISTENT_VOLUME_CLAIMS, CLAIMS[0], notes, "shop")
    said = await export(shop, out / "shop", bearer=await shop.editor("editor", "shop"))
    assert "must supply storage classes, or others in their place: local and local-path" in said
    assert "you may not list them" in (out / "shop/REPORT.txt").read_text()
    assert {path.stat().st_mode & 0o077 for path in out.rglob("*")} == {0}
    text = "".join(path.read_text() for path in out.glob("shop/manifests/*"))
    assert [word for word in ("uid:", "clusterIP:", "volumeName", SCHEDULE, "status:") if word in text] == []

    other_nodes(shop, monkeypatch)
    # The same API server stands in for the other cluster, which does not serve the site yet.
    await shop.world.client.delete(resources.INGRESSES, "shop", "shop")
    said = await import_(shop, out / "shop")
    for claim in CLAIMS:
        assert listing(shop.folder / f"volumes/copy-{claim}") == listing(shop.folder / f"volumes/shop-{claim}")
    database = read(shop, STATEFUL_SETS, "db")
    assert database["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"] == "local"
    assert [entry["manager"] for entry in database["metadata"]["managedFields"]] == ["helm"]
    assert read(shop, resources.INGRESSES, "shop")["spec"]["ingressClassName"] == "nginx"
    assert read(shop, PERSISTENT_VOLUME_CLAIMS, CLAIMS[0])["metadata"]["annotations"]["example.org/mine"] == "kept"
    assert read(shop, CRON_JOBS, "mail")["spec"]["suspend"]
    assert "other node ports" in said
    release = base64.b64decode(
        base64.b64decode(read(shop, resources.SECRETS, "sh.helm.release.v1.db.v1")["data"]["release"])
    )
    assert json.loads(gzip.decompress(release))["namespace"] == "copy"
    assert shop.world.client.all(resources.PODS) == []


async def test_both_commands_go_on_after_an_interruption(
    shop: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = other_nodes(shop, monkeypatch)
    nodes.failing = {CLAIMS[1]}
    with pytest.raises(UserError, match="the disk has failed"):
        await export(shop, out / "shop", stop=True)
    assert read(shop, STATEFUL_SETS, "db", "shop")["spec"]["replicas"] == 0
    with pytest.raises(UserError, match="unfinished export"):
        await import_(shop, out / "shop")
    nodes.failing = set()
    assert "scale statefulset/db --replicas=2" in await export(shop, out / "shop", stop=True)
    with pytest.raises(UserError, match="has a complete export"):
        await export(shop, out / "shop")

    nodes.failing = {CLAIMS[1]}
    with pytest.raises(UserError, match="the disk has failed"):
        await import_(shop, out / "shop")
    assert read(shop, STATEFUL_SETS, "db") == {}
    nodes.failing = set()
    await import_(shop, out / "shop")
    await import_(shop, out / "shop")
    assert nodes.used == [*CLAIMS, *CLAIMS]
    assert read(shop, STATEFUL_SETS, "db")["spec"]["replicas"] == 2
    assert (shop.folder / "volumes/copy-data-db-1/rows").read_text() == CLAIMS[1]


async def test_stop_reads_again_what_was_read_while_the_workloads_ran(
    shop: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = other_nodes(shop, monkeypatch)
    nodes.failing = {CLAIMS[1]}
    with pytest.raises(UserError, match="the disk has failed"):
        await export(shop, out / "shop")
    nodes.failing = set()
    (shop.folder / "volumes/shop-data-db-0/rows").write_text("the last write")
    await export(shop, out / "shop", stop=True)
    assert b"the last write" in (out / "shop/volumes/data-db-0.tar").read_bytes()


async def test_an_import_changes_nothing_if_anything_is_in_the_way(shop: Site, out: Path) -> None:
    await export(shop, source := out / "shop")

    async def refused(words: str, namespace: str = "copy", **options: Any) -> None:
        with pytest.raises(UserError, match=words):
            await import_(shop, source, namespace, **options)
        assert read(shop, resources.NAMESPACES, "copy") == {}

    await refused("has .*statefulset/db.*overwrites nothing", "shop")
    await refused("no class fast", storage_classes={"local-path": "fast"})
    for text, words in (
        (
            "{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: a}}",
            "lacks these kinds: IngressRoute",
        ),
        ("{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: a}}", "not in the namespace"),
        ("{apiVersion: v1, kind: Secret, metadata: {name: ../a}}", "is not a manifest"),
        ("{apiVersion: v1, kind: Service, metadata: {name: a}}", "not a valid Service"),
    ):
        (added := source / "manifests/added.yaml").write_text(text)
        await refused(words)
    added.unlink()
    whole = (archive := source / "volumes/data-db-1.tar").read_bytes()
    for data in (whole[:1024], whole.replace(b"data-db-1", b"data-db-2")):
        archive.write_bytes(data)
        await refused("is damaged")
    archive.write_bytes(whole)
    assert "nothing is in the way" in await import_(shop, source, dry_run=True)
    index = (source / folder.INDEX).read_text()
    for old, new, words in (("volumes/data", "../data", "cannot be read"), ('"format": 1', '"format": 2', "format 2")):
        (source / folder.INDEX).write_text(index.replace(old, new))
        await refused(words)


async def test_a_claim_that_is_left_out_is_never_created_empty(shop: Site, out: Path) -> None:
    await export(shop, out / "shop", skip=[CLAIMS[1]])
    with pytest.raises(UserError, match="has left out the claims data-db-1"):
        await import_(shop, out / "shop")


async def test_no_pod_reads_a_claim_that_another_writes_to(
    shop: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = other_nodes(shop, monkeypatch)
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": CLAIMS[0]}}]
    container = {"name": "main", "image": "db", "volumeMounts": [{"name": "v", "mountPath": "/data"}]}
    spec = {"nodeName": "n1", "containers": [container], "volumes": volumes}
    await make(shop.world, resources.PODS, {"metadata": {"name": "writer"}, "spec": spec}, "shop")
    with pytest.raises(UserError, match="while writer may write to it"):
        await export(shop, out / "shop")
    assert nodes.used == []


async def test_stop_does_not_scale_a_set_that_would_delete_its_claims(shop: Site, out: Path) -> None:
    policy = {"spec": {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}}
    await shop.world.client.patch(STATEFUL_SETS, "db", policy, "shop")
    with pytest.raises(UserError, match="would delete its claims"):
        await export(shop, out / "shop", stop=True)
    assert read(shop, STATEFUL_SETS, "db", "shop")["spec"]["replicas"] == 2
    assert list(out.iterdir()) == []


async def test_a_class_without_a_counterpart_or_a_default_is_refused(shop: Site, out: Path) -> None:
    await export(shop, out / "shop")
    await shop.world.client.delete(STORAGE_CLASSES, "local")
    for name in ("one", "two"):
        await make(shop.world, STORAGE_CLASSES, {"metadata": {"name": name}, "provisioner": "example.org/disk"})
    with pytest.raises(UserError, match="has no class local"):
        await import_(shop, out / "shop")


async def test_an_export_keeps_no_contents_in_memory_and_writes_them_all(shop: Site, out: Path, monkeypatch) -> None:
    wanted = {f"s{number}": {"data": {"a": base64.b64encode(b"%d" % number * 999).decode()}} for number in range(40)}
    for name, fields in wanted.items():
        await shop.world.client.create(resources.SECRETS, {"metadata": {"name": name}, **fields}, "shop")
    wanted["both"] = {"data": {"text": "ü"}, "binaryData": {"bytes": "AP8="}}
    wanted["empty"] = {}
    for name in ("both", "empty"):
        await shop.world.client.create(resources.CONFIG_MAPS, {"metadata": {"name": name}, **wanted[name]}, "shop")
    monkeypatch.setattr(namespace_export, "_begin", begin := Mock(wraps=namespace_export._begin))

    await export(shop, out / "shop")

    written = {document["metadata"]["name"]: document for _, document in folder.read_manifests(out / "shop")}
    for name, fields in wanted.items():
        assert {key: value for key, value in written[name].items() if key in ("data", "binaryData")} == fields
    held = begin.call_args.args[1].objects
    assert len(held) > len(wanted)
    assert [one for one in held if one.document.keys() & {"data", "binaryData"}] == []
    assert [path.name for path in out.iterdir()] == ["shop"]


async def test_an_export_that_goes_on_needs_no_room_for_the_contents(shop: Site, out: Path, monkeypatch) -> None:
    secret = {"metadata": {"name": "large"}, "data": {"a": base64.b64encode(bytes(100_000)).decode()}}
    await shop.world.client.create(resources.SECRETS, secret, "shop")
    with monkeypatch.context() as interrupted:
        interrupted.setattr(namespace_export, "_add_volume", Mock(side_effect=ConnectionResetError))
        with pytest.raises(ConnectionResetError):
            await export(shop, out / "shop")

    with Path("/dev/full").open("r+b") as full:  # noqa: ASYNC230
        monkeypatch.setattr(namespace_export, "tempfile", Mock(TemporaryFile=Mock(return_value=full)))
        await export(shop, out / "shop")

    assert folder.read_index(out / "shop").complete
