"""A copy takes nothing from its original, whether it comes from a backup or from an export."""

import json
from datetime import UTC, datetime
from unittest.mock import AsyncMock, Mock

import pytest
import yaml

from cli.data.backups.restoring import namespace
from cli.data.backups.restoring.namespace_plan import Choice
from cli.data.moving import folder, namespace_export, sources, stopped_workloads
from cli.data.moving.namespace_import import Importer, Options
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.networking import NETWORK_POLICIES
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.compose import isolation
from kybern.api.records.compose.docker_network import SERVICE
from kybern.api.records.import_marks import MOVED_OUT
from kybern.api.resources import DEPLOYMENTS, INGRESSES, SERVICES
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.backups.cluster_state import SavedState
from tests.integration.logs.site import make
from tests.integration.moving.other_cluster import Said

POD = """
hostNetwork: true
containers:
- name: web
  image: web
  ports: [{containerPort: 81, hostPort: 81}]
  volumeMounts: [{name: files, mountPath: /files}, {name: share, mountPath: /share}, {name: own, mountPath: /own}]
volumes:
- {name: files, hostPath: {path: /srv/files}}
- {name: share, nfs: {server: nas.example.org, path: /shop}}
- {name: own, hostPath: {path: /var/lib/kybern-compose/shop/own}}
"""


def deployment(pod):
    return {"selector": {"matchLabels": {"a": "a"}}, "template": {"metadata": {"labels": {"a": "a"}}, "spec": pod}}


SPECS = {
    DEPLOYMENTS: deployment(yaml.safe_load(POD)),
    SERVICES: {"type": "LoadBalancer", "ports": [{"port": 8080}]},
    INGRESSES: {"rules": [{"host": "shop.example.org"}]},
}


@pytest.mark.parametrize("source", ["backup", "export"])
@pytest.mark.parametrize("case", ["copy", "successor"])
async def test_a_copy_has_no_host_port_or_writable_folder_of_its_original(site, out, source, case):
    await site.namespace("shop")
    for resource, spec in SPECS.items():
        await make(site.world, resource, {"metadata": {"name": "web"}, "spec": spec}, "shop")
    said = Said()
    async with site.api() as api:
        saved = await sources.Cluster(api, "shop", "tar", said).read_snapshot()
        await namespace_export.export(sources.Cluster(api, "shop", "tar", said), out / "shop", said, skip=())
        for resource in SPECS if case == "successor" else ():
            await api.delete(resource, "web", "shop")
        if source == "export":
            await Importer(api, out / "shop", Options("copy"), said).run()
        else:
            keys = {one.key: json.dumps(one.document).encode() for one in (saved.namespace, *saved.objects)}
            backups = Mock(read=AsyncMock(return_value=SavedState({}, keys)), awaited=AsyncMock(return_value={}))
            backups.states = AsyncMock(return_value=[Backup("state", "cluster", datetime.now(UTC))])
            choice = Choice("shop", "copy", "", foreign=False)
            assert await namespace.restore(api, backups, choice, said.line) == []
        web, service, ingress = [await api.find(resource, "web", "copy") for resource in SPECS]
    pod = web["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    files, nfs, own = (not mount.get("readOnly") for mount in container["volumeMounts"])
    ports = "hostPort" in container["ports"][0], "hostNetwork" in pod, service["spec"]["type"] == "LoadBalancer"
    assert {files, nfs, *ports, ingress is not None} == {case != "copy"}
    assert own
    assert said.text.count("to spare shop") == (6 if case == "copy" else 0)


@pytest.mark.parametrize("has_node_port", [False, True])
async def test_a_port_that_a_copy_does_not_publish_is_closed_to_other_projects(site, out, has_node_port):
    await site.namespace("shop")
    labels = {LABEL_COMPOSE_PROJECT: "shop"}
    pod = {"containers": [{"name": "db", "image": "db"}]}
    await make(site.world, DEPLOYMENTS, {"metadata": {"name": "db", "labels": labels}, "spec": deployment(pod)}, "shop")
    ports = {5432: "LoadBalancer"} | ({9187: "NodePort"} if has_node_port else {})
    for port, kind in ports.items():
        spec = {"type": kind, "selector": {SERVICE: "db"}, "ports": [{"port": port, "targetPort": port}]}
        await make(site.world, SERVICES, {"metadata": {"name": f"db-{port}", "labels": labels}, "spec": spec}, "shop")
    policy = isolation.published_policy("db", (), [(port, "TCP") for port in ports])
    await make(site.world, NETWORK_POLICIES, policy, "shop")
    said = Said()
    async with site.api() as api:
        await namespace_export.export(sources.Cluster(api, "shop", "tar", said), out / "shop", said, skip=())
        await Importer(api, out / "shop", Options("copy"), said).run()
        policies = await api.documents(NETWORK_POLICIES, "copy")
    to_all = [rule for policy in policies for rule in policy["spec"]["ingress"] if "from" not in rule]
    assert to_all == [{"ports": [{"port": 9187, "protocol": "TCP"}]}] * has_node_port


@pytest.mark.needs("namespaces")
@pytest.mark.parametrize(
    ("written", "stops", "is_apart"), [("ab", False, True), ("a", False, False), ("ab", True, False)]
)
async def test_claims_of_several_moments_and_stale_ones_are_named_everywhere(site, out, written, stops, is_apart):
    await site.namespace("shop")
    for claim in "ab":
        await site.claim("shop", claim)
    mounts = [{"name": claim, "mountPath": f"/{claim}"} for claim in written]
    volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": claim}} for claim in written]
    pod = {"containers": [{"name": "db", "image": "db", "volumeMounts": mounts}], "volumes": volumes}
    await make(site.world, DEPLOYMENTS, {"metadata": {"name": "db"}, "spec": deployment(pod)}, "shop")
    exported, imported = Said(), Said()
    async with site.api() as api:
        await api.patch(PERSISTENT_VOLUME_CLAIMS, "b", {"metadata": {"annotations": {MOVED_OUT: "shop"}}}, "shop")
        stop = (lambda every: stopped_workloads.stop(api, "shop", every, exported)) if stops else None
        await namespace_export.export(
            sources.Cluster(api, "shop", "tar", exported), out / "x", exported, skip=(), stop=stop
        )
        await Importer(api, out / "x", Options("copy", dry_run=True), imported).run()
    for text in (exported.text, (out / "x" / folder.REPORT).read_text(), imported.text):
        assert ("a and b are not of one moment" in text) == is_apart
        assert "claim b lacks what was written under Docker" in text
