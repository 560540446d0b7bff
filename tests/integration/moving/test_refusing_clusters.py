"""What a cluster would refuse, close or open in a move is said before anything is changed."""

# ruff: noqa: ASYNC240

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from cli.data.moving import discovery, folder, namespace_export, sources, stopped_workloads, tar_pods
from cli.data.moving.namespace_import import Importer, Options
from cli.data.volumes.volume_requests import VolumeRequests
from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups.volume_transfers import PROVISIONAL, new_claim
from kybern.api.records.import_marks import IMPORTED_FROM
from kybern.client.objects import ObjectsClient
from kybern.document import Document
from kybern.errors import UserError
from tests.integration.logs.site import make
from tests.integration.moving.other_cluster import OtherNodes, Said, with_defaults
from tests.integration.moving.rig import Site

pytestmark = [pytest.mark.needs("namespaces"), pytest.mark.slow]

RESTRICTED = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}


async def shop(site: Site, **pod: Any) -> None:
    await site.namespace("shop")
    ((await site.claim("shop", "data")) / "rows").write_text("a row")
    container = {"name": "main", "image": "db", "volumeMounts": [{"name": "v", "mountPath": "/data"}]}
    pod |= {"containers": [container], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}
    spec = {
        "selector": {"matchLabels": {"app": "db"}},
        "template": {"metadata": {"labels": {"app": "db"}}, "spec": pod},
    }
    await make(site.world, resources.DEPLOYMENTS, {"metadata": {"name": "db"}, "spec": spec}, "shop")


async def ingress(site: Site, annotation: str, **spec: str) -> None:
    backend = {"defaultBackend": {"service": {"name": "db", "port": {"number": 80}}}}
    document = {"metadata": {"name": "admin", "annotations": {annotation: "10.0.0.0/8"}}, "spec": backend | spec}
    await make(site.world, resources.INGRESSES, document, "shop")


async def export(site: Site, path: Path) -> None:
    said = Said()
    async with site.api() as api:
        origin = sources.Cluster(api, "shop", "tar", said)
        await namespace_export.export(
            origin, path, said, skip=(), stop=lambda own: stopped_workloads.stop(api, "shop", own, said)
        )


async def import_(site: Site, path: Path, **options: Any) -> str:
    async with site.api() as api:
        await Importer(api, path, Options("copy", **options), said := Said()).run()
    return said.text


async def test_a_restricted_namespace_is_read_by_the_user_of_its_workload(
    site: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shop(site, securityContext={"runAsUser": 1000, "fsGroup": 2000})
    await site.world.client.patch(resources.NAMESPACES, "shop", RESTRICTED)
    OtherNodes(site.folder / "volumes").install(monkeypatch)
    start, specs = tar_pods.start_pod, []

    async def noting(api: ObjectsClient, namespace: str, pod: Document) -> None:
        specs.append(pod["spec"])
        await start(api, namespace, pod)

    monkeypatch.setattr(tar_pods, "start_pod", noting)
    await export(site, out / "shop")
    assert b"a row" in (out / "shop/volumes/data.tar").read_bytes()
    assert [(s["containers"][0]["securityContext"]["runAsUser"], s["securityContext"]) for s in specs] == [
        (1000, {"supplementalGroups": [2000]})
    ]


async def test_a_restricted_namespace_without_a_known_user_is_refused_with_the_way_out(
    site: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shop(site)
    await site.world.client.patch(resources.NAMESPACES, "shop", RESTRICTED)
    OtherNodes(site.folder / "volumes").install(monkeypatch)
    with pytest.raises(UserError, match="has a runAsUser") as refusal:
        await export(site, out / "shop")
    assert "enforce=baseline" in refusal.value.hint
    assert list(out.iterdir()) == []


async def test_an_import_creates_no_claim_that_its_pod_may_not_fill(
    site: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shop(site, securityContext={"runAsUser": 1000})
    await export(site, out / "shop")
    await site.namespace("copy")
    await site.world.client.patch(resources.NAMESPACES, "copy", RESTRICTED)
    OtherNodes(site.folder / "volumes").install(monkeypatch)
    with pytest.raises(UserError, match="Pod Security level of namespace copy"):
        await import_(site, out / "shop")
    assert site.world.client.read(PERSISTENT_VOLUME_CLAIMS, "data", "copy") is None


async def test_an_import_needs_the_node_that_a_claim_is_to_go_to(site: Site, out: Path) -> None:
    await shop(site, nodeSelector={"kubernetes.io/hostname": "raspi"})
    await export(site, out / "shop")
    for node, missing in (("", "raspi"), ("n9", "n9")):
        with pytest.raises(UserError, match=f"no node {missing} for claim data"):
            await import_(site, out / "shop", node=node, dry_run=True)
    assert "nothing is in the way" in await import_(site, out / "shop", node="n1", dry_run=True)


async def test_an_import_names_the_ingress_that_kybern_will_close(site: Site, out: Path) -> None:
    await site.namespace("shop")
    await ingress(site, "traefik.ingress.kubernetes.io/router.middlewares", ingressClassName="traefik")
    await export(site, out / "shop")
    with_defaults(out / "shop", IngressClass="traefik")
    assert "ingress/admin will answer 403" in await import_(site, out / "shop")


@pytest.mark.parametrize("old", ["kybern", ""])
async def test_a_restricted_ingress_goes_to_another_controller_only_by_the_users_choice(
    site: Site, out: Path, monkeypatch: pytest.MonkeyPatch, old: str
) -> None:
    async def never(_: ObjectsClient) -> bool:
        return False

    await site.namespace("shop")
    named = {"ingressClassName": old} if old else {}
    await ingress(site, "nginx.ingress.kubernetes.io/whitelist-source-range", **named)
    await export(site, out / "shop")
    with_defaults(out / "shop", IngressClass="kybern")
    await make(site.world, resources.INGRESS_CLASSES, {"metadata": {"name": "other"}, "spec": {"controller": "a.b/c"}})
    monkeypatch.setattr(discovery, "is_kybern", never)
    with pytest.raises(UserError, match="ingress/admin restricts access") as refusal:
        await import_(site, out / "shop")
    assert refusal.value.hint.endswith(f"--ingress-class {old}=other")
    assert "restricts access as the annotations say, for: ingress/admin" in (out / "shop" / folder.REPORT).read_text()
    await site.world.client.delete(resources.INGRESSES, "admin", "shop")
    await import_(site, out / "shop", ingress_classes={old: "other"})
    assert (site.world.client.read(resources.INGRESSES, "admin", "copy") or {})["spec"]["ingressClassName"] == "other"


async def test_an_import_says_that_it_waits_for_the_claim_of_a_killed_one(
    site: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def settle(*_: object) -> None:
        raise TimeoutError

    await shop(site)
    await export(site, out / "shop")
    await site.namespace("copy")
    left = new_claim("data", "1Gi")
    left["metadata"]["annotations"] = {IMPORTED_FROM: folder.read_index(out / "shop").id, PROVISIONAL: "true"}
    await make(site.world, PERSISTENT_VOLUME_CLAIMS, left, "copy")
    monkeypatch.setattr(VolumeRequests, "settle", settle)
    async with site.api() as api:
        with pytest.raises(TimeoutError):
            await Importer(api, out / "shop", Options("copy"), said := Said()).run()
    assert "claim data: waiting" in said.text


async def test_the_image_is_not_blamed_for_a_disk_that_fails(
    site: Site, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await shop(site)
    OtherNodes(site.folder / "volumes", {"data"}).install(monkeypatch)
    with pytest.raises(UserError, match="the disk has failed") as failure:
        await export(site, out / "shop")
    assert not failure.value.hint
