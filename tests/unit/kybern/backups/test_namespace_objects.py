"""The objects with which one namespace is restored."""

import base64
import gzip
import json
from datetime import UTC, datetime
from unittest.mock import Mock

import msgspec
import pytest

from cli.data.backups.restoring import images
from cli.data.backups.restoring.object_creator import Creator
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.api.records.backups import recovery
from kybern.api.records.users import accounts
from kybern.api.types import Object
from kybern.backups.cluster_state import IMAGES_KEYS, SavedState
from kybern.backups.restore import helm_releases, namespace_objects
from kybern.backups.restore.namespace_objects import rewrite
from kybern.claims.folders import folders_in
from kybern.images.manifests import PushedImage, Variant
from tests.unit.kybern.backups.saved import claim_and_volume, stored


def test_dependents_come_before_their_owners_and_finished_jobs_are_left_out():
    database = stored("example.org/databases/shop/db", "Database", "example.org/v1")
    web = stored("deployments/shop/web", "Deployment", "apps/v1")
    replicas = stored("replicasets/shop/web-1", "ReplicaSet", "apps/v1", owner=web)
    expected = [
        stored("secrets/shop/db", "Secret", owner=database),
        claim_and_volume("data", owner=database)[0],
        stored("limitranges/shop/sizes", "LimitRange"),
        stored("services/shop/web", "Service", spec={"selector": {"app": "web"}}),
        stored("endpoints/shop/outside", "Endpoints"),
        stored("resourcequotas/shop/all", "ResourceQuota"),
        replicas,
        stored("statefulsets/shop/db", "StatefulSet", "apps/v1", owner=database),
        web,
        database,
    ]
    others = [
        stored("customresourcedefinitions/databases.example.org", "CustomResourceDefinition"),
        stored("customresourcedefinitions/others.example.org", "CustomResourceDefinition"),
        stored("jobs/shop/migrate", "Job", status={"conditions": [{"type": "Complete", "status": "True"}]}),
        stored("pods/shop/web-1-a", "Pod", owner=replicas),
        stored("endpoints/shop/web", "Endpoints"),
        stored("secrets/shop-2/db", "Secret"),
    ]
    objects = [*reversed(expected), *others]
    assert namespace_objects.select_objects(objects, "shop") == expected
    assert namespace_objects.find_dependencies(objects, expected) == others[:1]


def test_owners_are_set_afterwards_with_their_new_uids():
    owner = stored("deployments/shop/web", "Deployment", "apps/v1")
    dependent = stored("replicasets/shop/web-1", "ReplicaSet", "apps/v1", owner=owner, status={"replicas": 1})
    assert rewrite(dependent, "copy", "abc") == {
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {"name": "web-1", "annotations": {recovery.RESTORED_FROM: "abc"}},
    }
    assert namespace_objects.relations(dependent, {}) == {}
    (reference,) = namespace_objects.relations(dependent, {owner.metadata["uid"]: "new"})["ownerReferences"]
    assert reference["uid"] == "new"
    assert reference["controller"] is True


def test_only_an_object_of_an_interrupted_run_gets_its_relations_from_the_next():
    def lacks_relations(metadata, backup):
        creator = Creator(Mock(), "shop", "restore", (recovery.RESTORED_FROM, backup), Mock(), print)
        return creator.lacks_relations({"metadata": metadata})

    live = {"annotations": {recovery.RESTORED_FROM: "abc"}, "managedFields": [{"manager": "restore"}]}
    assert lacks_relations(live, "abc")
    assert not lacks_relations(live, "other")
    assert not lacks_relations(live | {"managedFields": [{"manager": "kubectl"}]}, "abc")


def test_a_helm_release_and_role_bindings_follow_the_new_name():
    manifest = 'metadata:\n  namespace: "shop"\n  name: shop\n---\nmetadata:\n  namespace: shop-2\n'
    packed = base64.b64encode(gzip.compress(json.dumps({"namespace": "shop", "manifest": manifest}).encode()))
    data = {"release": base64.b64encode(packed).decode()}
    secret = rewrite(stored("secrets/shop/r", "Secret", type="helm.sh/release.v1", data=data), "copy", "abc")
    release = json.loads(gzip.decompress(base64.b64decode(base64.b64decode(secret["data"]["release"]))))
    assert release == {"namespace": "copy", "manifest": manifest.replace('"shop"', '"copy"')}
    part = stored("configmaps/shop/a", "ConfigMap", meta={"annotations": {"meta.helm.sh/release-namespace": "shop"}})
    assert rewrite(part, "copy", "abc")["metadata"]["annotations"]["meta.helm.sh/release-namespace"] == "copy"

    def subjects(namespace):
        others = [{"name": "a", "namespace": "shop-2"}, {"name": "system:serviceaccounts:shop-2"}]
        return [{"name": "a", "namespace": namespace}, {"name": f"system:serviceaccounts:{namespace}"}, *others]

    binding = stored("rolebindings/shop/a", "RoleBinding", subjects=subjects("shop"))
    assert rewrite(binding, "copy", "abc")["subjects"] == subjects("copy")


def test_a_service_gives_up_its_address_before_its_node_ports():
    spec = {"clusterIP": "10.96.3.4", "clusterIPs": ["10.96.3.4"], "ports": [{"port": 80, "nodePort": 30080}]}

    def variants(spec, *, renamed):
        documents = namespace_objects.service_variants({"spec": spec}, renamed=renamed)
        return [(d["spec"].get("clusterIP"), d["spec"]["ports"][0].get("nodePort")) for d in documents]

    assert variants(spec, renamed=False) == [("10.96.3.4", 30080), (None, 30080), (None, None)]
    assert variants(spec, renamed=True) == [(None, None)]
    assert variants(spec | {"clusterIP": "None"}, renamed=True) == [("None", None)]


def test_a_claim_without_a_backup_is_held_and_names_no_volume_of_the_original():
    claim, volume = claim_and_volume("data", meta={"annotations": {"pv.kubernetes.io/bind-completed": "yes"}})
    document = rewrite(claim, "copy", "abc")
    namespace_objects.hold_claim(document, volume, None)
    assert document["spec"] == {}
    assert document["metadata"]["annotations"] == {recovery.RESTORED_FROM: "abc", VOLUME_HOLD: recovery.NO_BACKUP}


def _encoded(data):
    return base64.b64encode(base64.b64encode(data)).decode()


@pytest.mark.parametrize("pack", [gzip.compress, bytes])
def test_a_helm_release_of_blank_lines_is_renamed_in_linear_time(pack):
    release = {"manifest": "\n" * 1_000_000 + "a: b\nnamespace: shop\r\n", "hooks": 5}
    renamed = helm_releases.rename(_encoded(pack(json.dumps(release).encode())), "shop", "copy")
    assert b"namespace: copy" in gzip.decompress(base64.b64decode(base64.b64decode(renamed)))


@pytest.mark.parametrize(("text", "count"), [(b"[],", 600_000), (b"[", 500_000), (b"\xff", 1)])
def test_a_helm_release_that_cannot_be_renamed_is_refused(text, count):
    with pytest.raises(helm_releases.ReleaseError):
        helm_releases.rename(_encoded(gzip.compress(b'{"a": [%b1]}' % (text * count))), "shop", "copy")


def test_a_workload_that_names_a_share_itself_shares_files_with_its_copy():
    def shares(source):
        spec = {"template": {"spec": {"volumes": [{"name": "v", source: {"path": "/v"}}]}}}
        return any(folders_in([stored("deployments/shop/web", "Deployment", spec=spec).document]))

    assert shares("nfs") is True
    assert shares("persistentVolumeClaim") is False


def test_a_tag_that_names_another_image_now_is_reported():
    image = PushedImage(
        "docker.io/library/shop:1", [Variant("linux/amd64", "{}")], datetime(2026, 3, 1, tzinfo=UTC), ""
    )
    state = SavedState(keys={IMAGES_KEYS + b"shop": msgspec.json.encode(image)})
    pods = [stored("pods/shop/a", "Pod", spec={"containers": [{"image": "shop:1"}]})]
    present = Mock(digest=image.digest)
    present.name = "shop:1"
    assert (
        images.retagged(images.pushed_in(state), pods, [present])
        == images.retagged(images.pushed_in(state), pods, [])
        == []
    )
    assert images.wanted(images.pushed_in(state), pods, []) == {"shop:1": image}
    present.digest = "sha256:other"
    assert images.retagged(images.pushed_in(state), pods, [present]) == ["shop:1"]


def test_a_copy_of_a_namespace_is_not_on_the_originals_shared_networks():
    labels = {"shared-network.kybern.io/backend": "true", "team": "a"}
    namespace = stored("namespaces/shop", "Namespace", meta={"labels": labels})
    assert [rewrite(namespace, name, "abc")["metadata"]["labels"] for name in ("copy", "shop")] == [
        {"team": "a"},
        labels,
    ]


def test_a_user_whose_account_is_created_again_has_no_kubeconfig():
    saved = stored("serviceaccounts/kybern-users/ada", "ServiceAccount")
    saved.document["metadata"]["annotations"] = {accounts.EXPIRES: "2999", accounts.KEY_ID: "a"}
    account = msgspec.convert(rewrite(saved, "kybern-users", "abc"), Object)
    assert accounts.user_of(account, (), ["a"], datetime.now(UTC)).state == "no kubeconfig"
