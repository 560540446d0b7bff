"""Roles on an API server: what they give, who may give them, and how the default ones are kept."""

from __future__ import annotations

import asyncio

from kybern.api import resources
from kybern.api.kinds import rbac
from tests.integration.apiserver.api import Api, config_map, forbidden, namespace
from tests.integration.apiserver.roles import ANN, binding, role


async def test_role_binding_grants_and_revokes_immediately(api: Api) -> None:
    ann = api.as_user(ANN)
    await api.create(rbac.ROLES, role("reader", "configmaps", "get", "list"))
    await forbidden(ann.list(resources.CONFIG_MAPS))
    await api.create(rbac.ROLE_BINDINGS, binding("ann", "Role", "reader"))
    await ann.list(resources.CONFIG_MAPS)
    await forbidden(ann.list(resources.CONFIG_MAPS, ""))
    await forbidden(ann.create(resources.CONFIG_MAPS, config_map("x")))
    await api.delete(rbac.ROLE_BINDINGS, "ann")
    await api.list(rbac.ROLE_BINDINGS)
    await forbidden(ann.list(resources.CONFIG_MAPS))


async def test_a_missing_role_is_named(api: Api) -> None:
    await api.create(rbac.CLUSTER_ROLE_BINDINGS, binding("ann", "ClusterRole", "gone"))
    await forbidden(api.as_user(ANN).list(resources.NODES), 'clusterrole.rbac.authorization.k8s.io "gone" not found')


async def test_privilege_escalation_is_refused(api: Api) -> None:
    await api.bootstrap()
    await api.create(resources.NAMESPACES, namespace("team"), "")
    bound = binding("ann", "ClusterRole", "owner")
    rules = role("owner", "configmaps", "*")
    rules["rules"].append(
        {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["*"], "verbs": ["create", "update"]}
    )
    await api.create(rbac.CLUSTER_ROLES, rules)
    await api.create(rbac.ROLE_BINDINGS, bound, "team")
    ann = api.as_user(ANN)
    await ann.create(rbac.ROLES, role("mine", "configmaps", "get"), "team")
    text = r'groups=\["[^,]*"\]\) .* not currently held:'
    text += r'\n{APIGroups:\[""\], Resources:\["secrets"\], Verbs:\["get" "list"\]}'
    await forbidden(ann.create(rbac.ROLES, role("more", "secrets", "get", "list"), "team"), text)
    await forbidden(ann.create(rbac.ROLE_BINDINGS, binding("bob", "ClusterRole", "cluster-admin", "bob"), "team"))
    await ann.create(rbac.ROLE_BINDINGS, binding("bob", "Role", "mine", "bob"), "team")
    await forbidden(ann.create(rbac.ROLES, role("other", "configmaps", "get")))
    lifted = {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["clusterroles"], "verbs": ["bind"]}
    await api.create(rbac.ROLES, {"metadata": {"name": "binder"}, "rules": [lifted]}, "team")
    await api.create(rbac.ROLE_BINDINGS, binding("binder", "Role", "binder"), "team")
    await ann.create(rbac.ROLE_BINDINGS, binding("bob2", "ClusterRole", "cluster-admin", "bob"), "team")


async def test_default_roles_are_reconciled_and_additions_stay(api: Api) -> None:
    await api.bootstrap()
    before = await api.get(rbac.CLUSTER_ROLES, "system:basic-user", "")
    own = {"apiGroups": ["example.com"], "resources": ["things"], "verbs": ["get"]}
    await api.patch(rbac.CLUSTER_ROLES, "system:basic-user", {"rules": [own]}, "")
    await api.patch(rbac.CLUSTER_ROLE_BINDINGS, "system:discovery", {"subjects": None}, "")
    kept = {"metadata": {"annotations": {"rbac.authorization.kubernetes.io/autoupdate": "false"}}, "rules": None}
    await api.patch(rbac.CLUSTER_ROLES, "system:kube-dns", kept, "")
    await api.list(rbac.CLUSTER_ROLES, "")
    await api.bootstrap()
    assert (await api.get(rbac.CLUSTER_ROLES, "system:basic-user", ""))["rules"] == [own, *before["rules"]]
    (subject,) = (await api.get(rbac.CLUSTER_ROLE_BINDINGS, "system:discovery", ""))["subjects"]
    assert subject["name"] == "system:authenticated"
    assert not (await api.get(rbac.CLUSTER_ROLES, "system:kube-dns", "")).get("rules")
    revision = (await api.list(rbac.CLUSTER_ROLES, "")).revision
    await api.bootstrap()
    assert (await api.list(rbac.CLUSTER_ROLES, "")).revision == revision


async def test_two_masters_create_default_roles_concurrently(api: Api) -> None:
    await asyncio.gather(api.bootstrap(), api.bootstrap())
    assert "view" in await api.names(rbac.CLUSTER_ROLES, "")
