"""The API server does not take what a tenant writes for the word of a node or a controller."""

from __future__ import annotations

import json
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.kinds import events
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS
from kybern.api.records.backups.volume_backups import LAST_BACKUP
from kybern.api.records.backups.volume_transfers import REQUEST, REQUEST_REVISION, Request, new_claim
from kybern.api.records.record_json import encode
from kybern.api.types.pods import MIRROR
from kybern.api.wellknown import ANNOTATION_TENANT_EVENT
from master.apiserver.local_client import LocalClient
from master.auth.users import CONTROLLERS, SCHEDULER
from master.interface import Target, User
from tests.integration.apiserver.api import N1, Api, at, node, pod


async def test_the_mirror_annotation_does_not_lead_to_another_pod(api: Api) -> None:
    await api.create(resources.NODES, node("n1") | at("192.0.2.1"))
    other = await api.create(resources.PODS, pod("other", nodeName="n1"))
    document = pod("a", nodeName="n1")
    document["metadata"]["annotations"] = {MIRROR: other["metadata"]["uid"]}
    created = await api.create(resources.PODS, document)
    await api.patch(resources.PODS, "a", {"status": {"podIP": "192.0.2.7"}}, sub="status")
    backend = await api.handlers.reach(api.user, Target(resources.PODS, "default", "a:80", "proxy"), verb="get")
    assert backend.location is not None
    assert backend.location.pod_uid == created["metadata"]["uid"]


@pytest.mark.parametrize("user", [N1, CONTROLLERS, SCHEDULER], ids=lambda user: user.name)
async def test_the_events_of_nodes_and_controllers_are_not_marked(api: Api, user: User) -> None:
    await api.bootstrap()
    event = {"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}}
    assert ANNOTATION_TENANT_EVENT not in json.dumps(await api.as_user(user).create(resources.EVENTS, event))


async def test_the_events_of_an_add_on_with_rights_only_in_the_newer_api_group_are_not_marked(api: Api) -> None:
    named = {"metadata": {"name": "add-on"}}
    rule = {"apiGroups": ["events.k8s.io"], "resources": ["events"], "verbs": ["create"]}
    await api.create(CLUSTER_ROLES, named | {"rules": [rule]})
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "add-on"}
    await api.create(
        CLUSTER_ROLE_BINDINGS, {**named, "roleRef": role, "subjects": [{"kind": "User", "name": "add-on"}]}
    )
    await api.server.cacher.fresh()
    event = {**named, "regarding": {"namespace": "default"}, "eventTime": "2026-01-01T00:00:00.000000Z"}
    created = await api.as_user(User("add-on", ())).create(events.EVENTS, event | {"reportingController": "add-on"})
    assert ANNOTATION_TENANT_EVENT not in json.dumps(created)


async def annotate_claim(api: Api, values: dict[str, str | None], **options: Any) -> dict[str, str]:
    claim = await api.patch(PERSISTENT_VOLUME_CLAIMS, "data", {"metadata": {"annotations": values}}, **options)
    return dict(claim["metadata"].get("annotations", {}))


async def test_a_tenant_cannot_change_the_last_backup_of_a_claim(api: Api) -> None:
    await api.bootstrap()
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
    binding = {"metadata": {"name": "tenant"}, "roleRef": role, "subjects": [{"kind": "User", "name": "tenant"}]}
    await api.create(ROLE_BINDINGS, binding)
    await api.server.cacher.fresh()
    tenant, claim = api.as_user(User("tenant", ())), new_claim("data", "1Gi")
    claim["metadata"]["annotations"] = {LAST_BACKUP: "forged"}
    warnings: list[str] = []
    assert "annotations" not in (await tenant.create(PERSISTENT_VOLUME_CLAIMS, claim, warnings=warnings))["metadata"]
    assert LAST_BACKUP in warnings[0]
    await annotate_claim(api.as_user(CONTROLLERS), {LAST_BACKUP: "true"})
    for value in ("forged", None):
        for sub in ("", "status"):
            assert await annotate_claim(tenant, {LAST_BACKUP: value}, sub=sub) == {LAST_BACKUP: "true"}


async def test_a_request_to_overwrite_keeps_the_revision_at_which_it_was_made(api: Api) -> None:
    await api.create(PERSISTENT_VOLUME_CLAIMS, new_claim("data", "1Gi"))
    for name in ("first", "second"):
        before = int((await api.get(PERSISTENT_VOLUME_CLAIMS, "data"))["metadata"]["resourceVersion"])
        request = encode(Request(name, "restore", "", overwrite=True))
        revision = (await annotate_claim(api, {REQUEST: request, REQUEST_REVISION: "0"}))[REQUEST_REVISION]
        assert int(revision) >= before
        assert (await annotate_claim(api, {"other": name, REQUEST_REVISION: None}))[REQUEST_REVISION] == revision
    assert await annotate_claim(api, {REQUEST: None}) == {"other": "second"}


async def test_a_request_about_backups_keeps_the_revision_at_which_it_was_made(api: Api) -> None:
    client = LocalClient(api.handlers, api.user)

    async def note(data: dict[str, str | None]) -> Any:
        return json.loads(await client.patch(resources.CONFIG_MAPS, "backup-state", {"data": data}, "kube-system"))[
            "data"
        ]

    await api.bootstrap()
    await client.create(resources.CONFIG_MAPS, {"metadata": {"name": "backup-state"}}, "kube-system")
    first = (await note({"request.a": "{}"}))["revision.a"]
    data = await note({"request.b": "{}", "revision.a": "0"})
    assert int(data["revision.b"]) > int(data["revision.a"]) == int(first)
    assert set(await note({"request.a": None})) == {"request.b", "revision.b"}
