"""A tenant's requests on a real API server, with its admission. The nodes carry out every step at once."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, SELECTED_NODE, VOLUME_HOLD
from kybern.api.records.backups import volume_transfers as transfers
from kybern.api.records.backups.recovery import AWAITED
from kybern.api.records.backups.volume_transfers import REQUEST, REQUEST_TENANT, RESULT, Hints, Request
from kybern.api.records.nodes import reboots
from kybern.api.records.record_json import encode
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.problems import PROBLEMS, Problems
from master.apiserver.local_client import LocalClient
from master.auth import users
from master.controllers.backups import agents
from master.controllers.backups.controller import VolumeBackupController
from master.interface import User
from master.rest.volume_imports import ImportHandler
from tests.integration.control.served import ServedWorld, serving
from tests.virtual_time import virtual

TENANT = User("alice", ("system:authenticated",))
ON_N1 = "has(object.spec.nodeSelector) && object.spec.nodeSelector['kubernetes.io/hostname'] == 'n1'"
_BY_KIND = {resource.kind: resource for resource in reversed(resources.BUILT_IN)}


class Team:
    def __init__(self, world: ServedWorld) -> None:
        self.world = world
        self.tenant = LocalClient(world.server.handlers, TENANT)
        self.problems = Problems(world.clock.monotonic)
        self.import_time = 0.0

    async def step(self, _node: object, request: pb.VolumeRequest) -> pb.VolumeResponse:
        await asyncio.sleep(self.import_time if request.step == pb.VolumeRequest.IMPORT else 0)
        return pb.VolumeResponse()

    async def create(self, kind: str, namespace: str = "", **more: Any) -> None:
        await self.world.client.create(_BY_KIND[kind], {"metadata": {"name": "team"}, **more}, namespace)
        await asyncio.sleep(2)

    async def require(self, expression: str) -> None:
        rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
        spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]}
        await self.create("ValidatingAdmissionPolicy", spec=spec)
        await self.create(
            "ValidatingAdmissionPolicyBinding", spec={"policyName": "team", "validationActions": ["Deny"]}
        )

    async def taint(self) -> None:
        await self.world.client.patch(
            resources.NODES, "n2", {"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}}
        )

    def annotations(self, name: str) -> dict[str, str]:
        return dict(
            (self.world.client.read(PERSISTENT_VOLUME_CLAIMS, name, "default") or {})["metadata"]["annotations"]
        )

    async def submit(self, node: str, *, size: int | None = None, client: Any = None, notes: Any = ()) -> str:
        name = f"c{len(self.world.client.all(PERSISTENT_VOLUME_CLAIMS))}-{random.getrandbits(24)}"
        claim = transfers.new_claim(name, "1Mi")
        claim["metadata"]["annotations"] = dict(notes) or {
            REQUEST: encode(Request("1", "import", "", node=node)), transfers.REQUEST_HINTS: encode(Hints("1", size)),
            transfers.PROVISIONAL: "true", VOLUME_HOLD: "it waits",
        }  # fmt: skip
        await (client or self.tenant).create(PERSISTENT_VOLUME_CLAIMS, claim, "default")
        await asyncio.sleep(1)
        return name

    async def result(self, name: str) -> str:
        await self.world.until(lambda: REQUEST not in self.annotations(name))
        return (transfers.result_of(self.annotations(name)) or transfers.Result("", "Failed")).message

    async def import_(self, node: str, **options: Any) -> str:
        return await self.result(await self.submit(node, **options))


@contextlib.asynccontextmanager
async def team(placement: Any = "strict") -> AsyncIterator[Team]:
    async with serving(2) as world, world.reign("m1"), asyncio.TaskGroup() as tasks:
        own, client = Team(world), LocalClient(world.server.handlers, users.CONTROLLERS)
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
        await own.create("RoleBinding", "default", roleRef=role, subjects=[{"kind": "User", "name": TENANT.name}])
        settings = LiveSettings(Cluster(tenant_placement=placement))
        context = ControllerContext(client, Informers(client), clock=world.clock, live=settings)
        token = PROBLEMS.set(own.problems)
        parts = [
            tasks.create_task(part.run()) for part in (VolumeBackupController(context, own.step), context.informers)
        ]
        PROBLEMS.reset(token)
        try:
            yield own
        finally:
            for part in parts:
                part.cancel()


@pytest.mark.parametrize("placement", ["strict", "lenient"])
@virtual
async def test_a_policy_for_pods_keeps_a_tenants_import_off_a_node(placement: str) -> None:
    async with team(placement) as own:
        await own.require(ON_N1)
        # Neither a quota that admits no pod nor the strictest standard may hide where pods could run.
        await own.create("ResourceQuota", "default", spec={"hard": {"pods": "0", "limits.cpu": "1"}})
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        await own.world.client.patch(resources.NAMESPACES, "default", {"metadata": {"labels": labels}})
        assert "node n2 is closed to the namespace's pods" in await own.import_("n2")
        assert await own.import_("") == "imported on node n1"
        assert await own.import_("n2", client=own.world.client) == "imported on node n2"
        assert not own.world.client.all(resources.PODS)


@virtual
async def test_a_taint_keeps_a_tenants_import_off_a_node_until_a_pod_tolerates_it() -> None:
    async with team() as own:
        await own.taint()
        assert "node n2 has a taint" in await own.import_("n2")
        name = await own.submit("", notes={SELECTED_NODE: "n2"})
        claim = own.world.client.read(PERSISTENT_VOLUME_CLAIMS, name, "default") or {}
        assert claim["spec"]["volumeName"]
        values = {REQUEST: encode(Request("2", "import", claim["metadata"]["uid"], node="n2"))}
        await own.tenant.patch(PERSISTENT_VOLUME_CLAIMS, name, {"metadata": {"annotations": values}}, "default")
        await asyncio.sleep(1)
        assert "node n2 has a taint" in await own.result(name)
        spec = {"containers": [{"name": "a", "image": "a"}], "tolerations": [{"key": "a", "operator": "Exists"}]}
        await own.create("Pod", "default", spec=spec)
        assert await own.import_("n2") == "imported on node n2"


@pytest.mark.parametrize("rule", ["taint", "object.spec.containers[0].image == 'ours'"])
@pytest.mark.parametrize("placement", ["strict", "lenient"])
@virtual
async def test_only_lenient_placement_allows_what_is_in_doubt(placement: str, rule: str) -> None:
    async with team(placement) as own:
        await (own.taint() if rule == "taint" else own.require(rule))
        is_lenient = placement == "lenient"
        assert (await own.import_("n2") == "imported on node n2") == is_lenient


@virtual
async def test_a_quota_bounds_a_tenants_import_by_the_size_of_its_claim(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agents, "connect_to", AsyncMock())
    monkeypatch.setattr(agents, "ask_over", AsyncMock(return_value=pb.VolumeResponse()))
    async with team() as own:
        assert "imported" in await own.import_("", size=1 << 30)
        quota = {"metadata": {"name": "team"}, "spec": {"hard": {"requests.storage": "1Gi"}}}
        await own.world.client.create(RESOURCE_QUOTAS, quota, "default")
        await asyncio.sleep(2)
        assert await own.import_("", size=1 << 30) == transfers.OVER_QUOTA
        assert "imported" in await own.import_("", size=1 << 30, client=own.world.client)
        own.import_time = 30
        query = {"namespace": "default", "claim": await own.submit("", size=1), "request": "1", "last": "false"}
        handler = ImportHandler(own.world.server.handlers, own.world.client, AsyncMock())
        await handler.receive(TENANT, query | {"offset": "0"}, bytes(1 << 20))
        with pytest.raises(StatusError, match="larger than the claim"):
            await handler.receive(TENANT, query | {"offset": str(1 << 20)}, bytes(1 << 20))


@virtual
async def test_a_tenant_cannot_pass_for_an_administrator_nor_answer_a_request() -> None:
    async with serving(0) as world:
        own = Team(world)
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
        await own.create("RoleBinding", "default", roleRef=role, subjects=[{"kind": "User", "name": TENANT.name}])
        name = await own.submit("", notes={AWAITED: "{}", RESULT: "forged"})

        async def author(client: Any, values: dict[str, str | None]) -> str | None:
            await client.patch(PERSISTENT_VOLUME_CLAIMS, name, {"metadata": {"annotations": values}}, "default")
            await asyncio.sleep(1)
            return own.annotations(name).get(REQUEST_TENANT)

        assert RESULT not in own.annotations(name)
        assert await author(world.client, {REQUEST: "for the awaited backup"}) == "alice"
        assert await author(own.tenant, {REQUEST_TENANT: None, AWAITED: None}) == "alice"
        assert await author(world.client, {REQUEST: "an administrator's"}) is None
        assert await author(own.tenant, {"other": "1"}) is None
        assert await author(own.tenant, {transfers.REQUEST_HINTS: "{}"}) == "alice"
        record = {"metadata": {"name": reboots.NAME}, "data": {reboots.REQUEST: "{}", reboots.REVISION: "forged"}}
        assert b"forged" not in await world.client.create(resources.CONFIG_MAPS, record, reboots.NAMESPACE)


@virtual
async def test_a_tenant_cannot_change_a_claims_class_without_a_move() -> None:
    async with team() as own:
        await own.tenant.create(PERSISTENT_VOLUME_CLAIMS, transfers.new_claim("data", "1Mi", "local"), "default")
        patch = {"metadata": {"annotations": {transfers.MOVED_TO_CLASS: "big"}}, "spec": {"storageClassName": "big"}}
        with pytest.raises(StatusError, match="spec is immutable"):
            await own.tenant.patch(PERSISTENT_VOLUME_CLAIMS, "data", patch, "default")
        controller = LocalClient(own.world.server.handlers, users.CONTROLLERS)
        await controller.patch(PERSISTENT_VOLUME_CLAIMS, "data", patch, "default")
