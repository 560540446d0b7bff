"""What the restore of a namespace creates on a real API server, and what it says about all the rest."""

import base64
import gzip
import json
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from kybern.admin.backups.restoring import namespace, progress
from kybern.admin.backups.restoring.source import Source
from kybern.api import resources
from kybern.api.helpers.backups import recovery, volume_backups
from kybern.api.helpers.backups.volume_backups import Backup, LastBackup
from kybern.api.helpers.backups.volume_transfers import RESULT, Result
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_HOLD
from kybern.api.types import Object
from kybern.api.types.ingresses import RESERVED_HOSTS
from kybern.backups.cluster_state import SavedState
from kybern.client.kubeconfig import read_access
from kybern.client.objects import ObjectsClient
from tests.integration.control.served import serving
from tests.integration.rest.serving import serve
from tests.unit.kybern.backups.saved import DELETED, claim_and_volume, keys_of, pod_with, stored

NOW = datetime(2026, 3, 1, tzinfo=UTC)
ENFORCE = "pod-security.kubernetes.io/enforce"
RBAC = "rbac.authorization.k8s.io"
SHOP = stored(
    "namespaces/shop",
    "Namespace",
    meta={"labels": {ENFORCE: "baseline", "team": "a"}, "annotations": {RESERVED_HOSTS: "shop.example.org"}},
)


class Cluster:
    def __init__(self, client, api):
        self.client, self.api = client, api

    async def restore(self, *objects, target="shop", backups=(), keys=None):
        """Returns what the command prints."""
        source = Mock(location="/mnt/backup")
        source.states = AsyncMock(return_value=[Backup("state", "cluster", NOW)])
        source.read = AsyncMock(return_value=SavedState({}, keys_of(SHOP, *objects) | (keys or {})))
        source.destination.repository().backups = AsyncMock(return_value=backups)
        source.awaited = lambda *arguments: Source.awaited(source, *arguments)
        lines: list[str] = []
        choice = namespace.Choice("shop", target, "state", foreign=False)
        failures = await namespace.restore(self.api, source, choice, lines.append)
        return "\n".join([*lines, *(f"error: {failure}" for failure in failures)])

    def claim_annotations(self):
        (claim,) = self.client.all(PERSISTENT_VOLUME_CLAIMS)
        return claim["metadata"]["annotations"]


@pytest.fixture
async def cluster(tmp_path):
    async with (
        serving(0) as world,
        serve(world.server.handlers, world.server.authenticator, tmp_path) as served,
        ObjectsClient(read_access([served.kubeconfig()])) as api,
    ):
        yield Cluster(world.client, api)


def data(source=None, **meta):
    claim, volume = claim_and_volume("data", source, meta=meta)
    claim.spec.update(accessModes=["ReadWriteOnce"], resources={"requests": {"storage": "1Gi"}})
    return claim, volume


def backup(name, hours, uid="uid-PersistentVolumeClaim-data"):
    return Backup(name, "data", NOW + timedelta(hours=hours), claim_uid=uid)


@pytest.mark.parametrize("target", ["shop", "other"])
async def test_an_existing_namespace_gets_its_pod_security_level_back(cluster, target):
    await cluster.client.create(resources.NAMESPACES, {"metadata": {"name": target}})
    said = await cluster.restore(target=target)
    meta = json.loads(await cluster.api.read(resources.NAMESPACES, target))["metadata"]
    assert meta["labels"][ENFORCE] == "baseline"
    assert ("team" in meta["labels"]) == (RESERVED_HOSTS in meta.get("annotations", {})) == (target == "shop")
    assert f"{ENFORCE}=baseline" in said
    assert "team=a" in said


async def test_a_new_namespace_gets_its_field_managers_back(cluster):
    fields = {"fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:labels": {"f:team": {}}}}}
    manager = {"manager": "deployer", "operation": "Apply", "apiVersion": "v1", **fields}
    saved = stored("namespaces/shop", "Namespace", meta={"labels": {"team": "a"}, "managedFields": [manager]})
    await cluster.restore(saved)
    meta = json.loads(await cluster.api.read(resources.NAMESPACES, "shop"))["metadata"]
    assert [entry["manager"] for entry in meta["managedFields"]] == ["deployer"]


async def test_another_pod_security_level_stays_with_a_warning(cluster):
    await cluster.client.create(resources.NAMESPACES, {"metadata": {"name": "shop", "labels": {ENFORCE: "privileged"}}})
    assert f"warning: namespace shop does not get these labels of the backup: {ENFORCE}=base" in await cluster.restore()
    assert b'"privileged"' in await cluster.api.read(resources.NAMESPACES, "shop")


async def test_every_object_that_is_left_out_or_exists_is_named(cluster):
    existing = [stored(f"configmaps/shop/map-{number}", "ConfigMap") for number in range(10)]
    left_out = [
        stored("configmaps/shop/deleted", "ConfigMap", meta=DELETED),
        stored("jobs/shop/migrate", "Job", status={"conditions": [{"type": "Complete", "status": "True"}]}),
        stored("pods/shop/once", "Pod", status={"phase": "Succeeded"}),
    ]
    await cluster.restore(*existing)
    said = await cluster.restore(*existing, *left_out, keys={b"/registry/configmaps/shop/damaged": b"{"})
    assert [str(one) for one in (*existing, *left_out) if str(one) not in said] == []
    assert "error: configmaps/shop/damaged cannot be" in said
    assert "warning" not in said


async def test_a_cluster_role_that_has_other_rules_now_is_named(cluster):
    def role(verb):
        rules = [{"apiGroups": [""], "resources": ["pods"], "verbs": [verb]}]
        return stored("clusterroles/reader", "ClusterRole", f"{RBAC}/v1", rules=rules)

    reference = {"apiGroup": RBAC, "kind": "ClusterRole", "name": "reader"}
    binding = stored("rolebindings/shop/a", "RoleBinding", f"{RBAC}/v1", roleRef=reference)
    await cluster.restore(binding, role("*"))
    assert "clusterrole/reader" not in await cluster.restore(binding, role("*"))
    assert "clusterrole/reader" in await cluster.restore(binding, role("get"))


async def test_a_cluster_ip_that_is_replaced_is_named(cluster):
    service = stored("services/shop/db", "Service", spec={"clusterIP": "192.0.2.1", "ports": [{"port": 80}]})
    assert "service/db has another cluster IP than 192.0.2.1" in await cluster.restore(service)


async def test_a_terminating_claim_that_was_in_use_is_restored(cluster):
    said = await cluster.restore(*data(**DELETED), pod_with("data"), backups=[backup("good", -1)])
    assert "claim shop/data was deleted, but a pod still used it" in said
    assert "good" in cluster.claim_annotations()[recovery.AWAITED]


@pytest.mark.parametrize(("hours", "words"), [(-2, "older data"), (1, "data from after")])
async def test_a_backup_that_replaces_a_removed_one_is_a_warning(cluster, hours, words):
    last = LastBackup(NOW, succeeded=NOW - timedelta(hours=1), id="removed")
    objects = data(annotations={volume_backups.LAST_BACKUP: volume_backups.encode(last)})
    said = await cluster.restore(*objects, backups=[backup("other", hours)])
    assert f"warning: claim shop/data gets {words}" in said


async def test_a_claim_is_not_called_lost_while_an_earlier_claim_of_its_name_has_backups(cluster):
    said = await cluster.restore(*data(), backups=[backup("earlier", -1, uid="before-a-restore")])
    assert "backup earlier of 2026-02-28" in said
    assert "lost" not in cluster.claim_annotations()[VOLUME_HOLD]


async def test_a_claim_that_was_being_restored_gets_the_backup_that_it_waited_for(cluster):
    awaited = volume_backups.encode(recovery.Awaited("earlier", "data"))
    objects = data(annotations={VOLUME_HOLD: recovery.AWAITS_DATA, recovery.AWAITED: awaited})
    await cluster.restore(*objects, backups=[backup("earlier", -1, uid="before-a-restore")])
    assert "earlier" in cluster.claim_annotations()[recovery.AWAITED]


async def test_releasing_a_claim_of_another_provisioner_is_said_to_give_an_empty_volume(cluster):
    claim, volume = data({"csi": {"driver": "disks"}})
    volume.metadata["annotations"] = {"pv.kubernetes.io/provisioned-by": "disks"}
    await cluster.restore(claim, volume)
    lines: list[str] = []
    await progress.follow(cluster.api, "shop", lines.append)
    assert lines[0].endswith("To start with an empty volume:")


def test_a_claim_that_is_restored_before_the_command_looks_is_named():
    result = volume_backups.encode(Result("1", "Succeeded", "restored backup 1"))
    claim = msgspec.convert({"metadata": {"name": "db", "namespace": "shop", "annotations": {RESULT: result}}}, Object)
    assert progress.progress_of(None, [claim], 1, set()).lines == {"claim shop/db": "restored backup 1"}


async def test_a_helm_release_that_is_too_large_is_not_copied_and_stops_nothing_else(cluster):
    packed = gzip.compress(b'{"namespace": "shop", "manifest": "%b"}' % (b"x" * (40 << 20)))
    release = {"release": base64.b64encode(base64.b64encode(packed)).decode()}
    secret = stored("secrets/shop/release", "Secret", type="helm.sh/release.v1", data=release)
    said = await cluster.restore(secret, stored("configmaps/shop/a", "ConfigMap"), target="copy")
    assert "error: secret/release: " in said
    assert ": 1 objects restored" in said


async def test_newer_files_in_the_trash_are_named(cluster, monkeypatch):
    entries = [("newer", "shop/data", 1), ("stale", "shop/data", -1), ("foreign", "blog/data", 1)]
    items = [
        {"name": name, "node": "n1", "path": "/v", "claim": claim, "time": NOW + timedelta(hours=hours)}
        for name, claim, hours in entries
    ]
    monkeypatch.setattr(cluster.api, "get", AsyncMock(return_value={"items": items}))
    said = await cluster.restore(*data(), backups=[backup("good", -1)])
    assert "kybern volume import data --from-trash newer -n shop --overwrite" in said
    assert said.count("--from-trash") == 1


@pytest.mark.parametrize(("target", "has_backup"), [("shop", False), ("shop", True), ("copy", False)])
async def test_a_retained_volume_goes_back_to_its_claim_or_is_named(cluster, target, has_backup):
    claim, volume = data()
    owner = {"namespace": "shop", "name": "data", "uid": claim.metadata["uid"]}
    spec = {**volume.spec, "persistentVolumeReclaimPolicy": "Retain", "claimRef": owner}
    spec |= {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}
    await cluster.client.create(PERSISTENT_VOLUMES, {"metadata": {"name": "pv-data"}, "spec": spec})
    said = await cluster.restore(claim, volume, target=target, backups=[backup("good", -1)] if has_backup else [])
    (restored,), (retained,) = map(cluster.client.all, (PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES))
    is_back = (target, has_backup) == ("shop", False)
    assert (retained["spec"]["claimRef"]["uid"] == restored["metadata"]["uid"]) == is_back
    assert (restored["spec"].get("volumeName") == "pv-data") == is_back
    assert ("newer data than the backup in the retained volume pv-data" in said) != is_back
