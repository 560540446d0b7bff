"""What the restore of a namespace creates on a real API server, and what it says about all the rest."""

import base64
import contextlib
import gzip
import json
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from cli.data.backups.restoring import images, namespace, progress
from cli.data.backups.restoring.namespace_plan import Choice
from cli.data.backups.restoring.object_creator import Creator
from cli.data.backups.restoring.source import Source
from kybern.api import resources
from kybern.api.kinds.batch import CRON_JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_HOLD
from kybern.api.kinds.networking import NETWORK_POLICIES
from kybern.api.kinds.rbac import CLUSTER_ROLES, ROLE_BINDINGS, ROLES
from kybern.api.records import record_json
from kybern.api.records.backups import recovery, volume_backups
from kybern.api.records.backups.namespace_uids import EARLIER_UIDS
from kybern.api.records.backups.volume_backups import Backup, LastBackup
from kybern.api.records.backups.volume_transfers import RESULT, Result
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.records.routes.volume_trash import Item
from kybern.api.types import Object
from kybern.api.types.ingresses import RESERVED_HOSTS
from kybern.backups.cluster_state import SavedState
from kybern.claims import fact_reader
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.client.kubeconfig import read_access
from kybern.client.objects import ObjectsClient
from kybern.config import models
from kybern.config.live import LiveSettings
from kybern.errors import UserError
from master.controllers.api.namespaces import NamespaceController
from tests.background import background
from tests.integration.control.older_project import assert_closed, older_project
from tests.integration.control.served import serving
from tests.integration.rest.serving import serve
from tests.unit.kybern.backups.saved import DELETED, claim_and_volume, keys_of, pod_with, stored
from tests.waiting import eventually_async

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

    async def restore(self, *objects, target="shop", backups=(), keys=None, older=None, **options):
        """Returns what the command prints. `older` are the objects of a backup before the newest."""
        source = Mock(location="/mnt/backup")
        states = {"state": keys_of(SHOP, *objects) | (keys or {})} | ({"older": keys_of(*older)} if older else {})
        source.states = AsyncMock(return_value=[Backup(name, "cluster", NOW) for name in states])
        source.read = AsyncMock(side_effect=lambda backup: SavedState({}, states[backup.id]))
        source.destination.repository().backups = AsyncMock(return_value=backups)
        source.awaited = lambda *arguments: Source.awaited(source, *arguments)
        lines: list[str] = []
        choice = Choice("shop", target, "state", foreign=False, **options)
        failures = await namespace.restore(self.api, source, choice, lines.append)
        return "\n".join([*lines, *(f"error: {failure}" for failure in failures)])

    async def names(self, resource, place="shop"):
        return sorted(json.loads(item)["metadata"]["name"] for item in (await self.api.list(resource, place)).items)

    async def annotations(self, name="shop"):
        return json.loads(await self.api.read(resources.NAMESPACES, name))["metadata"].get("annotations", {})

    async def create(self, *objects):
        """Create a new namespace `shop` with these objects."""
        await self.client.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})
        for one in objects:
            await self.client.create(one.resource, {**one.document, "metadata": {"name": one.name}}, "shop")

    def claim_annotations(self):
        (claim,) = self.client.all(PERSISTENT_VOLUME_CLAIMS)
        return claim["metadata"]["annotations"]


@pytest.fixture
async def cluster(tmp_path):
    async with (
        serving(0) as world,
        serve(world.server.handlers, world.server.authenticator, tmp_path) as served,
        ObjectsClient(read_access([served.kubeconfig()]), max_requests=4) as api,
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
    objects = data(annotations={volume_backups.LAST_BACKUP: record_json.encode(last)})
    said = await cluster.restore(*objects, backups=[backup("other", hours)])
    assert f"warning: claim shop/data gets {words}" in said


async def test_a_claim_is_not_called_lost_while_an_earlier_claim_of_its_name_has_backups(cluster):
    said = await cluster.restore(*data(), backups=[backup("earlier", -1, uid="before-a-restore")])
    assert "backup earlier of 2026-02-28" in said
    assert "lost" not in cluster.claim_annotations()[VOLUME_HOLD]


async def test_a_claim_that_was_being_restored_gets_the_backup_that_it_waited_for(cluster):
    awaited = record_json.encode(recovery.Awaited("earlier", "data"))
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
    result = record_json.encode(Result("1", "Succeeded", "restored backup 1"))
    claim = msgspec.convert({"metadata": {"name": "db", "namespace": "shop", "annotations": {RESULT: result}}}, Object)
    assert progress.progress_of(None, [claim], 1, set()).lines == {"claim shop/db": "restored backup 1"}


async def test_a_helm_release_that_is_too_large_is_not_copied_and_stops_nothing_else(cluster):
    packed = gzip.compress(b'{"namespace": "shop", "manifest": "%b"}' % (b"x" * (40 << 20)))
    release = {"release": base64.b64encode(base64.b64encode(packed)).decode()}
    secret = stored("secrets/shop/release", "Secret", type="helm.sh/release.v1", data=release)
    said = await cluster.restore(secret, stored("configmaps/shop/a", "ConfigMap"), target="copy")
    assert "error: secret/release: " in said
    assert ": 1 object restored" in said


async def test_a_named_object_that_exists_is_not_taken_for_restored(cluster):
    settings = stored("configmaps/shop/settings", "ConfigMap")
    advice = "configmap/settings keeps its present content; to get that of the backup, delete it"
    assert advice not in await cluster.restore(settings, only=("cm/settings",))
    assert advice in await cluster.restore(settings, only=("cm/settings",))


async def test_newer_files_in_the_trash_are_named(cluster, monkeypatch):
    entries = [("newer", "shop/data", 1), ("stale", "shop/data", -1), ("foreign", "blog/data", 1)]
    items = [
        {"name": name, "node": "n1", "path": "/v", "claim": claim, "time": NOW + timedelta(hours=hours)}
        for name, claim, hours in entries
    ]
    monkeypatch.setattr(cluster.api, "get", AsyncMock(return_value={"items": items}))
    said = await cluster.restore(*data(), backups=[backup("good", -1)])
    assert "kybern volume import shop/data --from-trash newer --overwrite" in said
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


def binding_of(user, role="edit", kind="ClusterRole"):
    return stored(
        f"rolebindings/shop/{user}", "RoleBinding", f"{RBAC}/v1",
        roleRef={"apiGroup": RBAC, "kind": kind, "name": role}, subjects=[{"kind": "User", "name": user}],
    )  # fmt: skip


SETTINGS, SECRET = stored("configmaps/shop/settings", "ConfigMap"), stored("secrets/shop/password", "Secret")
ADA = "rolebinding/ada gives the clusterrole edit to user ada"


async def test_a_role_that_was_taken_away_comes_back_only_on_request(cluster):
    objects = binding_of("ada"), SETTINGS
    assert f"access comes back: {ADA}" in await cluster.restore(*objects)
    await cluster.api.delete(ROLE_BINDINGS, "ada", "shop")
    await cluster.api.delete(resources.CONFIG_MAPS, "settings", "shop")
    assert f"the namespace is in use: {ADA}" in await cluster.restore(*objects)
    assert (await cluster.names(ROLE_BINDINGS), await cluster.names(resources.CONFIG_MAPS)) == ([], ["settings"])
    for request in ({"role_bindings": True}, {"only": ("rolebinding/ada",)}):
        assert f"access comes back: {ADA}" in await cluster.restore(*objects, **request)
        await cluster.api.delete(ROLE_BINDINGS, "ada", "shop")


async def test_a_deleted_role_does_not_come_back_to_a_binding_that_was_left(cluster):
    roles = stored("roles/shop/a", "Role", f"{RBAC}/v1"), stored("clusterroles/b", "ClusterRole", f"{RBAC}/v1")
    objects = binding_of("ada", "a", "Role"), binding_of("bob", "b"), *roles
    await cluster.restore(*objects)
    await cluster.api.delete(ROLES, "a", "shop")
    await cluster.api.delete(CLUSTER_ROLES, "b")
    assert "role/a is named by a RoleBinding" in await cluster.restore(*objects)
    assert not await cluster.names(ROLES)
    assert "b" not in await cluster.names(CLUSTER_ROLES, "")


async def test_an_interrupted_restore_is_completed_with_its_role_bindings(cluster, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(images, "push_missing", AsyncMock(side_effect=ConnectionError))
        with pytest.raises(ConnectionError):
            await cluster.restore(binding_of("ada"))
    await cluster.restore(binding_of("ada"))
    assert await cluster.names(ROLE_BINDINGS) == ["ada"]


def web_with_site():
    labels, backend = {"app": "web"}, {"service": {"name": "web", "port": {"number": 80}}}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    manager = {"manager": "deployer", "operation": "Apply", "apiVersion": "apps/v1", "fieldsType": "FieldsV1"}
    meta = {"managedFields": [{**manager, "fieldsV1": {"f:spec": {"f:selector": {}}}}]}
    rules = [{"host": "shop.test", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}]
    return (
        stored("services/shop/web", "Service", spec={"selector": labels, "ports": [{"port": 80}]}),
        stored("deployments/shop/web", "Deployment", "apps/v1", meta=meta, spec=spec),
        stored("ingresses/shop/web", "Ingress", "networking.k8s.io/v1", spec={"rules": rules}),
    )


async def test_an_interrupted_restore_is_completed_with_its_ingress(cluster, monkeypatch):
    *_, ingress = objects = web_with_site()
    post = Creator.post

    async def post_until_ingress(creator, one, document):
        if one.plural == "ingresses":
            raise ConnectionError
        return await post(creator, one, document)

    with monkeypatch.context() as patched:
        patched.setattr(Creator, "post", post_until_ingress)
        with pytest.raises(ConnectionError):
            await cluster.restore(*objects)
    assert await cluster.names(resources.DEPLOYMENTS) == ["web"]

    await cluster.restore(*objects)
    assert await cluster.names(ingress.resource) == ["web"]

    await cluster.client.delete(ingress.resource, "web", "shop")
    assert "ingress/web is not restored, because web would be open" in await cluster.restore(*objects)


async def test_a_custom_resource_with_the_kind_of_a_workload_is_not_read_as_one(cluster):
    await cluster.create()
    job = stored("batch.example.org/jobs/shop/train", "Job", "batch.example.org/v1", spec={"tasks": []})
    assert "train" in await cluster.restore(job, dry_run=True)


@pytest.mark.parametrize(("target", "uids"), [("shop", "uid-Namespace-shop"), ("copy", None)])
async def test_only_the_namespace_itself_inherits_the_uid(cluster, target, uids):
    await cluster.restore(target=target)
    assert (await cluster.annotations(target)).get(EARLIER_UIDS) == uids


@pytest.mark.parametrize("there", [(), (binding_of("ada"),)])
async def test_a_namespace_that_was_only_created_again_is_restored(cluster, there):
    await cluster.create(*there)
    assert "an earlier namespace" in await cluster.restore(binding_of("ada"), SECRET)
    assert (await cluster.names(ROLE_BINDINGS), await cluster.names(resources.SECRETS)) == (["ada"], ["password"])
    assert (await cluster.annotations())[EARLIER_UIDS] == "uid-Namespace-shop"


async def test_other_users_of_the_name_get_nothing_without_the_administrators_word(cluster):
    await cluster.create(binding_of("bob"))
    with pytest.raises(UserError, match=r"an earlier namespace shop.*: user bob") as refusal:
        await cluster.restore(binding_of("ada"), SECRET)
    # The newest backup may soon have the present namespace.
    assert "--backup state --as NAME" in refusal.value.hint
    assert (await cluster.names(resources.SECRETS), await cluster.annotations()) == ([], {})
    await cluster.restore(binding_of("ada"), SECRET, merge=True)
    assert (await cluster.names(ROLE_BINDINGS), await cluster.names(resources.SECRETS)) == (["bob"], ["password"])


async def test_a_dry_run_shows_the_plan_and_changes_nothing(cluster):
    said = await cluster.restore(binding_of("ada"), SECRET, dry_run=True)
    assert said.splitlines()[1:3] == ["to restore: secret/password, rolebinding/ada", f"access comes back: {ADA}"]
    assert "shop" not in await cluster.names(resources.NAMESPACES, "")


async def test_a_single_object_comes_from_the_last_backup_of_its_own_namespace_that_has_it(cluster):
    stranger = stored("namespaces/shop", "Namespace", meta={"uid": "another"})
    with pytest.raises(UserError, match="has no cm/settings") as refusal:
        await cluster.restore(SECRET, older=(stranger, SETTINGS), only=("cm/settings",))
    assert "--backup older has an earlier namespace" in refusal.value.hint
    await cluster.restore(SECRET, older=(SHOP, SETTINGS, SECRET), only=("cm/settings",))
    assert (await cluster.names(resources.CONFIG_MAPS), await cluster.names(resources.SECRETS)) == (["settings"], [])


async def test_a_single_workload_brings_its_claims(cluster):
    pod = {
        "containers": [{"name": "a", "image": "a", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}],
    }
    spec = {"selector": {"matchLabels": {"a": "a"}}, "template": {"metadata": {"labels": {"a": "a"}}, "spec": pod}}
    web = stored("deployments/shop/web", "Deployment", "apps/v1", spec=spec)
    said = await cluster.restore(*data(), web, SECRET, only=("deployment/web",))
    assert "to restore: persistentvolumeclaim/data, deployment/web\n" in said
    assert "error" not in said


@pytest.mark.parametrize(("uid", "is_named"), [("uid-Namespace-shop", True), ("", True), ("another", False)])
async def test_the_advice_names_only_the_namespaces_own_data(cluster, monkeypatch, uid, is_named):
    entry = Item("entry", "n1", "/a", "Deleted", NOW + timedelta(hours=1), "shop/data", namespace_uid=uid)
    monkeypatch.setattr(fact_reader, "read_trash", AsyncMock(return_value=([entry], "")))
    said = await cluster.restore(*data(), backups=[Backup("namesake", "data", NOW, namespace_uid=uid)])
    assert ("--from-trash entry" in said, "namesake" in said) == (is_named, is_named)


def web_shop(annotations=None, ranges=None):
    """A site and two published ports of one Deployment."""
    pod = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web:1"}]}}
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]

    def service(name, port, **spec):
        spec |= {"selector": {"app": "web"}, "ports": [{"port": port}]}
        return stored(f"services/shop/{name}", "Service", spec=spec)

    objects = [
        stored(
            "deployments/shop/web", "Deployment", spec={"selector": {"matchLabels": {"app": "web"}}, "template": pod}
        ),
        service("web", 80),
        service("db", 5432, type="LoadBalancer", **({"loadBalancerSourceRanges": ranges} if ranges else {})),
        stored(
            "ingresses/shop/web",
            "Ingress",
            meta={"annotations": annotations or {}},
            spec={"rules": [{"host": "shop.example.org", "http": {"paths": paths}}]},
        ),
        service("debug", 9000, type="LoadBalancer"),
    ]
    for one in objects:
        one.document["apiVersion"] = {"Deployment": "apps/v1", "Ingress": "networking.k8s.io/v1"}.get(
            one.document["kind"], "v1"
        )
    return objects


async def test_what_was_restricted_between_the_backup_and_the_deletion_stays_restricted(cluster):
    client, password = cluster.client, {f"{NGINX}auth-type": "basic", f"{NGINX}auth-secret": "users"}
    created = json.loads(await client.create(resources.NAMESPACES, {"metadata": {"name": "shop"}}))
    for one in web_shop(password, ["192.0.2.0/24"])[:-1]:
        metadata = {"name": one.name, "annotations": dict(one.annotations)}
        await client.create(one.resource, {**one.document, "metadata": metadata}, "shop")
    users = {"metadata": {"name": "users"}, "stringData": {"auth": "ada:$apr1$a$b"}}
    await client.create(resources.SECRETS, users, "shop")
    await client.create(NETWORK_POLICIES, {"metadata": {"name": "closed"}, "spec": {"podSelector": {}}}, "shop")
    await client.patch(resources.NAMESPACES, "shop", {"metadata": {"labels": {ENFORCE: "restricted"}}})
    await client.delete(resources.NAMESPACES, "shop")
    settings = LiveSettings(models.Cluster(volume_backup=models.VolumeBackup("/mnt/backup")))
    context = ControllerContext(client, Informers(client), live=settings)
    with contextlib.closing(NamespaceController(context)) as controller:
        async with background(context.informers.run(), controller.run()):
            await eventually_async(
                lambda: "shop" not in [n["metadata"]["name"] for n in client.all(resources.NAMESPACES)]
            )

    saved = stored("namespaces/shop", "Namespace", meta={"uid": created["metadata"]["uid"]})
    said = await cluster.restore(saved, *web_shop())
    assert "error" not in said
    assert "warning: service/debug is not restored" in said
    assert await cluster.names(resources.SERVICES) == ["db", "web"]
    assert (await cluster.names(resources.SECRETS), await cluster.names(NETWORK_POLICIES)) == (["users"], ["closed"])
    (ingress,) = await cluster.api.documents(resources.INGRESSES, "shop")
    assert password.items() <= ingress["metadata"]["annotations"].items()
    assert b"192.0.2.0/24" in await cluster.api.read(resources.SERVICES, "db", "shop")
    assert b'"restricted"' in await cluster.api.read(resources.NAMESPACES, "shop")
    await cluster.restore(saved, *web_shop(), only=("service/debug",))
    assert await cluster.names(resources.SERVICES) == ["db", "debug", "web"]


@pytest.mark.parametrize("original_exists", [True, False])
async def test_a_copy_runs_no_task_and_takes_no_host_while_its_original_exists(cluster, original_exists):
    pod = {"spec": {"restartPolicy": "Never", "containers": [{"name": "mail", "image": "mail:1"}]}}
    spec = {"schedule": "* * * * *", "jobTemplate": {"spec": {"template": pod}}}
    mail = stored("cronjobs/shop/mail", "CronJob", spec=spec)
    mail.document["apiVersion"] = "batch/v1"
    if original_exists:
        await cluster.create(*web_shop())
    said = await cluster.restore(mail, *web_shop(), target="copy")
    (restored,) = await cluster.api.documents(CRON_JOBS, "copy")
    assert restored["spec"]["suspend"] == ("kubectl -n copy patch cronjob/mail" in said) == original_exists
    assert await cluster.names(resources.INGRESSES, "copy") == ([] if original_exists else ["web"])


async def test_a_newest_backup_that_is_torn_stops_the_restore_until_one_is_named():
    source, (claim, _) = Mock(), data()
    good, torn = (msgspec.structs.replace(backup(name, 0), consistent=name == "good") for name in ("good", "torn"))
    source.destination.repository().backups = AsyncMock(return_value=[good, torn])
    with pytest.raises(UserError, match=r"claim data, torn of .* consistent one is good of .* Nothing was changed"):
        await Source.awaited(source, [claim], None, print, [SHOP])
    for state, backups in ((backup("state", 1), [good, torn]), (None, [torn])):
        source.destination.repository().backups = AsyncMock(return_value=backups)
        (awaited,) = (await Source.awaited(source, [claim], state, print, [SHOP])).values()
        assert awaited.backup == "torn"


@pytest.mark.parametrize(("target", "only"), [("shop", ()), ("copy", ()), ("shop", ("deploy/db", "svc/db-published"))])
async def test_a_compose_project_of_an_older_backup_comes_back_closed(cluster, target, only):
    said = await cluster.restore(*older_project(), target=target, only=only)
    assert "error" not in said
    assert_closed(cluster.client, target)


@pytest.mark.parametrize(
    ("host", "own", "other", "is_restored"),
    [
        ("a.test", "/", "/login", False),
        ("a.test", "/cart", "/blog", True),
        ("shop.example.org", "/", "/login", True),
    ],
    ids=["taken", "shared", "reserved"],
)
async def test_a_site_is_not_restored_around_a_rule_that_it_had_kept_out(cluster, host, own, other, is_restored):
    def spec(path):
        backend = {"service": {"name": "web", "port": {"number": 80}}}
        return {
            "rules": [{"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend}]}}]
        }

    created = {"creationTimestamp": "2020-01-01T00:00:00Z"}
    site = stored("ingresses/shop/site", "Ingress", "networking.k8s.io/v1", meta=created, spec=spec(own))
    await cluster.client.create(resources.INGRESSES, {"metadata": {"name": "rival"}, "spec": spec(other)}, "default")
    said = await cluster.restore(site)
    assert await cluster.names(resources.INGRESSES) == (["site"] if is_restored else [])
    assert ("the Ingress default/rival has got a.test/login meanwhile" in said) != is_restored
