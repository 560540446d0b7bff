"""Who gets a role that starts pods reaches neither the node nor another namespace's builds."""

from __future__ import annotations

import pytest

from cli.cluster.fleet.upgrades.upgrade_conditions import OF_OBJECTS
from kybern.api import resources
from kybern.api.helpers.pods.pod_security import ENFORCE
from kybern.api.kinds import apps, rbac
from master.apiserver.bootstrap.tenant_levels import label_namespaces
from master.apiserver.local_client import LocalClient
from master.auth import users
from master.interface import User
from tests.background import background
from tests.integration.apiserver.api import deployment, forbidden, namespace, pod, read
from tests.waiting import eventually_async

ADA = {"kind": "User", "name": "ada"}
ROBOT = {"kind": "ServiceAccount", "name": "robot", "namespace": "default"}
HOST_PATH = {"volumes": [{"name": "host", "hostPath": {"path": "/"}}]}
DEPLOYS = {"apiGroups": ["apps"], "resources": ["deployments"], "verbs": ["patch"]}


@pytest.fixture
async def api(api):
    await api.bootstrap()
    return api


async def bind(api, subject, role, where="default"):
    """`role` is a ClusterRole's name, or the rule of a new Role."""
    reference = {"apiGroup": rbac.ROLES.group, "kind": "ClusterRole", "name": role}
    if not isinstance(role, str):
        await api.create(rbac.ROLES, {"metadata": {"name": "own"}, "rules": [role]}, where)
        reference |= {"kind": "Role", "name": "own"}
    await api.create(
        rbac.ROLE_BINDINGS, {"metadata": {"name": "b"}, "roleRef": reference, "subjects": [subject]}, where
    )
    await api.server.lookup.catch_up()


@pytest.mark.parametrize(
    ("subject", "role", "is_confined"),
    [
        (ADA, "edit", True),
        (ROBOT, "edit", True),
        ({"kind": "Group", "name": "team"}, "cluster-admin", True),
        ({"kind": "ServiceAccount", "name": "ci", "namespace": "kybern-users"}, DEPLOYS, True),
        (ADA, "view", False),
        (ADA, DEPLOYS | {"verbs": ["get"]}, False),
        (ROBOT, DEPLOYS, False),
    ],
)
async def test_a_role_that_starts_pods_confines_its_namespace_at_once_as_the_dry_run_says(
    api, subject, role, is_confined
):
    await bind(api, subject, role)
    creating = api.create(resources.PODS, pod("reader", **HOST_PATH))
    await (forbidden(creating, "baseline") if is_confined else creating)
    kinds = (resources.NAMESPACES, rbac.ROLES, rbac.CLUSTER_ROLES, rbac.ROLE_BINDINGS)
    lists = {kind.plural: [read(entry.raw) for entry in api.server.lookup.all(kind)] for kind in kinds}
    named = OF_OBJECTS["tenants-without-level"](lambda path: lists[path.rpartition("/")[2]])
    assert named == ["default"] * is_confined


async def test_the_label_is_written_again_but_a_chosen_level_and_kube_system_stay(api):
    async def level(name):
        return (await api.get(resources.NAMESPACES, name, ""))["metadata"]["labels"].get(ENFORCE)

    await api.create(resources.NAMESPACES, {"metadata": {"name": "open", "labels": {ENFORCE: "privileged"}}}, "")
    client = LocalClient(api.handlers, users.APISERVER)
    async with background(label_namespaces(client, api.server.lookup, api.server.authorizer.roles)):
        for name in ("kube-system", "open", "default"):
            await bind(api, ADA, "edit", name)
        assert await eventually_async(lambda: level("default")) == "baseline"
        await client.patch(resources.NAMESPACES, "default", {"metadata": {"labels": {ENFORCE: None}}})
        assert await eventually_async(lambda: level("default")) == "baseline"
    assert [await level("open"), await level("kube-system")] == ["privileged", None]


async def test_a_namespace_that_had_its_tenant_before_the_master_started_gets_the_label(api):
    async def level():
        return (await api.get(resources.NAMESPACES, "default", ""))["metadata"]["labels"].get(ENFORCE)

    await bind(api, ADA, "edit")
    await eventually_async(lambda: api.server.authorizer.roles.has_tenants("default"))
    client = LocalClient(api.handlers, users.APISERVER)
    async with background(label_namespaces(client, api.server.lookup, api.server.authorizer.roles)):
        assert await eventually_async(level) == "baseline"


def running(image):
    document = deployment("web")
    document["spec"]["template"]["spec"]["containers"][0]["image"] = image
    return document


async def test_a_build_is_only_for_those_who_may_run_it_in_its_namespace(api):
    await api.create(resources.NAMESPACES, namespace("shop"), "")
    await bind(api, ADA, {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]})
    ada = api.as_user(User("ada", ("system:authenticated",)))
    for image in ("localhost/shop/web:latest", f"localhost/shop/web@sha256:{'a' * 64}"):
        await forbidden(ada.create(apps.DEPLOYMENTS, running(image)), "belongs to the namespace shop")
        volumes = [{"name": "files", "image": {"reference": image}}]
        await forbidden(ada.create(resources.PODS, pod("reader", volumes=volumes)), "belongs to the namespace shop")
    for image in ("localhost/default/web", "localhost/team/web:1", "localhost/shop:1", "localhost:5000/shop/web"):
        await ada.create(apps.DEPLOYMENTS, running(image), dry_run=True)
    # An administrator has copied the application, and the namespace's users go on working with it.
    copied = await api.create(apps.DEPLOYMENTS, running("localhost/shop/web:latest"))
    copied["spec"]["replicas"] = 2
    await ada.update(apps.DEPLOYMENTS, copied)
