"""An import follows the rules of a restore: for access, for Pod Security, and for files outside claims."""

import hashlib
import os
import tarfile
from datetime import UTC, datetime

import pytest

from cli.data.moving import folder
from cli.data.moving.namespace_import import Importer, Options
from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.rbac import CLUSTER_ROLES, ROLE_BINDINGS, ROLES
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.backups.restore.per_node_volumes import FOLDER
from kybern.errors import UserError
from tests.integration.control.older_project import MANAGERS, assert_closed, older_project
from tests.integration.logs.site import make
from tests.integration.moving.other_cluster import OtherNodes, Said
from tests.integration.ui.cluster import token

LEVEL = "pod-security.kubernetes.io/enforce"
SETTINGS = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}}


def binding(name, **subject):
    return {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "RoleBinding",
        "metadata": {"name": name},
        "roleRef": {"kind": "ClusterRole", "name": "edit"},
        "subjects": [{"name": name, **subject}],
    }


def write_export(out, *documents, origin="backup 1", **fields):
    namespace = {
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": "shop", "labels": {LEVEL: "baseline", "team": "a"}},
    }
    folder.write_manifests(out, [namespace, *documents], len(documents) + 1)
    index = folder.Index(id="0" * 16, namespace="shop", origin=origin, time=datetime.now(UTC), complete=True, **fields)
    folder.write_index(out, index)


async def import_into(site, out, namespace, bearer="", **options):
    async with site.api(bearer) as api:
        await Importer(api, out, Options(namespace, **options), said := Said()).run()
    return said.text


async def test_people_get_roles_only_with_pod_security_and_in_an_unused_namespace(site, out):
    def state(namespace):
        read = site.world.client.read
        level = read(resources.NAMESPACES, namespace, "")["metadata"]["labels"].get(LEVEL)
        return level, [name for name in ("ada", "app") if read(ROLE_BINDINGS, name, namespace)]

    origin = f"namespace {(await site.namespace('shop'))['metadata']['uid']}"
    bindings = binding("ada", kind="User"), binding("app", kind="ServiceAccount", namespace="shop")
    write_export(out, SETTINGS, *bindings, origin=origin)
    for name in ("empty", "used", "tenant"):
        await site.namespace(name)
    await make(site.world, resources.SECRETS, {"metadata": {"name": "password"}}, "used")

    assert "edit to user ada" in await import_into(site, out, "empty", dry_run=True)
    assert state("empty") == (None, [])
    for name in ("new", "empty"):
        assert "access comes back: rolebinding/ada" in await import_into(site, out, name)
        assert state(name) == ("baseline", ["ada", "app"])
    # An interrupted run has left only its own objects.
    await site.world.client.delete(ROLE_BINDINGS, "ada", "empty")
    assert "access comes back: rolebinding/ada" in await import_into(site, out, "empty")
    for name in ("shop", "used"):
        assert "the namespace is in use: rolebinding/ada" in await import_into(site, out, name)
        assert state(name) == ("baseline", ["app"])
    await import_into(site, out, "used", role_bindings=True)
    assert state("used") == ("baseline", ["ada", "app"])

    rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list", "create", "bind"]}
    await make(site.world, CLUSTER_ROLES, {"metadata": {"name": "creator"}, "rules": [rule]})
    said = await import_into(site, out, "tenant", await token(site.world, "creator", "creator"))
    assert "lacks its Pod Security level: rolebinding/ada" in said
    assert state("tenant") == (None, ["app"])


async def test_a_copy_has_its_own_per_node_volumes_and_names_what_it_shares(site, out):
    def mounting(name, path):
        container = {"name": "c", "image": "a", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
        pod = {"containers": [container], "volumes": [{"name": "v", "hostPath": {"path": path}}]}
        labels = {"app": name}
        spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
        return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}

    write_export(out, mounting("db", f"{FOLDER}/shop/rows"), mounting("web", f"{FOLDER}/shopping/rows"))
    assert "warning" not in await import_into(site, out, "shop")
    said = await import_into(site, out, "copy")
    assert f"to spare shop, deployment/web can only read {FOLDER}/shopping/rows" in said
    assert f"without the files that each node has in {FOLDER}/shop/rows\n" in said
    for name in ("shop", "copy"):
        (volume,) = site.world.client.read(resources.DEPLOYMENTS, "db", name)["spec"]["template"]["spec"]["volumes"]
        assert volume["hostPath"]["path"] == f"{FOLDER}/{name}/rows"


async def test_an_import_overwrites_nothing_and_names_the_data_that_the_cluster_still_has(site, out):
    archive = folder.Archive("volumes/data.tar", 0, hashlib.sha256().hexdigest())
    write_export(
        out, new_claim("data", "1Gi"), new_claim("media", "1Gi"), SETTINGS, volumes={"data": archive}, skipped=["media"]
    )
    (out / "volumes").mkdir()
    (out / archive.file).touch()
    await site.namespace("shop")
    with pytest.raises(UserError, match="has left out the claims media"):
        await import_into(site, out, "shop")
    await site.claim("shop", "media")
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "hostPath": {"path": str(out / "retained")},
        "claimRef": {"namespace": "shop", "name": "data", "uid": "deleted"},
    }
    await make(site.world, PERSISTENT_VOLUMES, {"metadata": {"name": "kept"}, "spec": spec})
    await site.world.client.patch(PERSISTENT_VOLUMES, "kept", {"status": {"phase": "Released"}}, subresource="status")
    assert "the newest data of claim data is in" in await import_into(site, out, "shop", dry_run=True)
    (out / archive.file).write_text("x")
    with pytest.raises(UserError, match="is damaged"):
        await import_into(site, out, "shop")
    await site.claim("shop", "data")
    await make(site.world, resources.CONFIG_MAPS, SETTINGS, "shop")
    with pytest.raises(UserError, match=r"has persistentvolumeclaim/data.*configmap/settings"):
        await import_into(site, out, "shop")


async def test_in_another_cluster_nothing_is_created_before_each_claim_has_its_files(site, out, monkeypatch):
    (nodes := OtherNodes(site.folder, {"two"})).install(monkeypatch)
    (out / "volumes").mkdir()
    volumes, read = {}, site.world.client.read
    for claim in ("one", "two"):
        member, file = tarfile.TarInfo(f"./{claim}"), folder.volume_file(claim)
        member.uid, member.gid = os.getuid(), os.getgid()
        with tarfile.open(out / file, "w") as archive:
            archive.addfile(member)
        data = (out / file).read_bytes()
        volumes[claim] = folder.Archive(file, len(data), hashlib.sha256(data).hexdigest())
    account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}
    documents = [*(new_claim(claim, "1Gi") for claim in volumes), account | {"automountServiceAccountToken": False}]
    helm = {"manager": "helm", "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1"}
    managed = {"settings": resources.CONFIG_MAPS, "two": PERSISTENT_VOLUME_CLAIMS, "shop": resources.NAMESPACES}
    fields: dict[str, object] = {"fieldsV1": {"f:metadata": {"f:labels": {}}}}
    managers = {f"{resource.kind}/{name}": [helm | fields] for name, resource in managed.items()}
    write_export(out, *documents, SETTINGS, volumes=volumes, managers=managers)
    with pytest.raises(UserError, match="the disk has failed"):
        await import_into(site, out, "shop")
    assert read(resources.CONFIG_MAPS, "settings", "shop") is None
    assert read(resources.NAMESPACES, "shop", "")["metadata"]["labels"].keys() & {LEVEL, "team"} == {"team"}
    nodes.failing.clear()
    assert "claim two: filled" in await import_into(site, out, "shop")
    await import_into(site, out, "shop")
    assert nodes.used == ["one", "two"]
    assert all((site.folder / f"shop-{claim}" / claim).exists() for claim in volumes)
    assert read(resources.SERVICE_ACCOUNTS, "default", "shop")["automountServiceAccountToken"] is False
    assert read(resources.NAMESPACES, "shop", "")["metadata"]["labels"][LEVEL] == "baseline"
    for name, resource in managed.items():
        entries = read(resource, name, "shop" if resource.namespaced else "")["metadata"]["managedFields"]
        assert [entry["manager"] for entry in entries] == ["helm"]


async def test_a_role_that_a_present_binding_names_is_withheld(site, out):
    await site.namespace("shop")
    dangling = binding("ada", kind="User") | {"roleRef": {"kind": "Role", "name": "bound"}}
    await make(site.world, ROLE_BINDINGS, dangling, "shop")
    role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role"}
    write_export(out, *({**role, "metadata": {"name": name}} for name in ("bound", "unbound")))
    said = await import_into(site, out, "shop")
    assert "role/bound is named by a RoleBinding" in said
    assert "gets these labels of the export" in said
    assert [name for name in ("bound", "unbound") if site.world.client.read(ROLES, name, "shop")] == ["unbound"]
    index = folder.read_index(out)
    index.complete = False
    folder.write_index(out, index)
    with pytest.raises(UserError, match="unfinished export") as refusal:
        await import_into(site, out, "copy")
    assert "kybern namespace export" in refusal.value.hint


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize("sign", ["its workload", "another object"])
async def test_a_repeated_import_gives_no_revoked_role_back(site, out, exists, sign):
    pod = {"containers": [{"name": "c", "image": "a"}], "restartPolicy": "Never"}
    job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "web"}, "spec": {"template": {"spec": pod}}}
    write_export(out, binding("ada", kind="User"), job if sign == "its workload" else SETTINGS)
    if exists:
        await site.namespace("shop")
    await import_into(site, out, "shop")
    if sign == "another object":
        await make(site.world, resources.SECRETS, {"metadata": {"name": "password"}}, "shop")
    await site.world.client.delete(ROLE_BINDINGS, "ada", "shop")
    assert "the namespace is in use: rolebinding/ada" in await import_into(site, out, "shop")
    assert site.world.client.read(ROLE_BINDINGS, "ada", "shop") is None


async def test_an_import_that_would_open_a_running_workload_changes_nothing(site, out):
    labels = {"app": "db"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "db", "image": "db"}]}}
    database = {"metadata": {"name": "db"}, "spec": {"selector": {"matchLabels": labels}, "template": template}}
    spec = {"type": "NodePort", "selector": labels, "ports": [{"port": 5432}]}
    write_export(out, SETTINGS, {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "old"}, "spec": spec})
    await site.namespace("used")
    await make(site.world, resources.DEPLOYMENTS, database, "used")

    with pytest.raises(UserError, match="with service/old, db would be open to everybody on port 5432"):
        await import_into(site, out, "used")
    assert site.world.client.read(resources.CONFIG_MAPS, "settings", "used") is None
    assert "imported 2 objects" in await import_into(site, out, "new")


async def test_a_dry_run_names_what_only_k3s_provides(site, out):
    pooled = {"name": "web", "labels": {"svccontroller.k3s.cattle.io/lbpool": "a"}}
    write_export(out, {"apiVersion": "v1", "kind": "Service", "metadata": pooled, "spec": {"ports": [{"port": 80}]}})
    assert "lbpool]: the label has no effect" in await import_into(site, out, "shop", dry_run=True)


async def test_a_helm_chart_of_k3s_is_refused_with_what_replaces_it(site, out):
    write_export(out, {"apiVersion": "helm.cattle.io/v1", "kind": "HelmChart", "metadata": {"name": "web"}})
    with pytest.raises(UserError) as refusal:
        await import_into(site, out, "shop")
    assert "delete the object and use Helm" in refusal.value.hint


async def test_a_compose_project_of_an_older_export_arrives_closed(site, out):
    workload, service = older_project()
    write_export(out, service.document, workload.document, managers={"Service/db-published": MANAGERS})
    await import_into(site, out, "copy")
    assert_closed(site.world.client, "copy")
