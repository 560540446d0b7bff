"""`cloud_provider: external` with the real API server and controllers, on virtual time.

The tests write what a cloud's controller writes. tests/lab/cloud runs a real one.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers.cloud import CLOUD_SHUTDOWN, MASTER_NODES, PROVIDED_NODE_IP
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS
from kybern.api.records.nodes.node_claims import CLAIM
from kybern.api.types.base import Object, decode
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.api.wellknown import TAINT_OUT_OF_SERVICE
from kybern.client.events import WARNING, EventRecorder
from kybern.config.models import Cluster
from kybern.explain.control_plane import ControlPlane, MasterReport
from kybern.findings import Finding, Ref
from kybern.pb.v1 import cloud_pb2
from kybern.struct import replace
from master.apiserver.bootstrap.controller import api_slices
from master.apiserver.bootstrap.master_leases import Address
from master.apiserver.local_client import LocalClient
from master.auth import users
from master.controllers.cloud.provider import MachineGoneError
from master.interface import User
from tests.background import background
from tests.integration.control.findings import Checked
from tests.integration.control.served import ServedWorld, serving
from tests.unit.master.cluster import NAMESPACE, deployment
from tests.unit.master.controllers.network.load_balancers import addresses, service
from tests.virtual_time import virtual

CONTROLLER = users.of_account("kube-system", "cloud-controller-manager", "1")
WAITS = {"key": CLOUD_UNINITIALIZED, "value": "true", "effect": "NoSchedule"}


def at(address: str) -> dict[str, Any]:
    return {"status": {"addresses": [{"type": "InternalIP", "address": address}]}}


def on_machine(uuid: str) -> dict[str, Any]:
    return {"status": {"nodeInfo": {"systemUUID": uuid}}}


class Cloud(Checked):
    """A cluster with the nodes n1 and n2, and the credentials of a cloud's controller."""

    def __init__(self, world: ServedWorld) -> None:
        super().__init__(world)
        self.controller = LocalClient(world.server.handlers, CONTROLLER)
        self.reign = contextlib.AsyncExitStack()

    async def switch(self, provider: str) -> None:
        """Change the setting, at which the controllers start again."""
        await self.reign.aclose()
        self.world.cluster = replace(self.world.cluster, cloud_provider=provider)
        self.world.server.settings.set(self.world.cluster)
        await self.reign.enter_async_context(self.world.reign("m1"))
        await asyncio.sleep(10)

    def agent(self, name: str) -> LocalClient:
        return LocalClient(self.world.server.handlers, User(f"system:node:{name}", ("system:nodes",)))

    def node(self, name: str) -> Any:
        return self.client.read(resources.NODES, name)

    def taints(self, name: str) -> dict[str, str]:
        return {taint["key"]: taint["effect"] for taint in self.node(name)["spec"].get("taints", ())}

    async def initialize(self) -> None:
        for name in ("n1", "n2"):
            await self.controller.patch(resources.NODES, name, {"spec": {"providerID": f"c://{name}", "taints": None}})

    async def lose(self, name: str) -> None:
        self.world.agents.down.add(name)
        await asyncio.sleep(20)

    async def report_off(self, name: str) -> None:
        taints = [*self.node(name)["spec"].get("taints", ()), {"key": CLOUD_SHUTDOWN, "effect": "NoSchedule"}]
        await self.controller.patch(resources.NODES, name, {"spec": {"taints": taints}})
        await asyncio.sleep(15)

    async def start_database(self, *, local: bool = False) -> str:
        """Returns its node."""
        document = deployment("db", 1)
        if local:
            claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
            document["spec"]["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": claim}]
        await self.client.create(STATEFUL_SETS, document, NAMESPACE)
        await self.world.until(lambda: bool(self.world.ready(app="db")))
        return self.database_node()

    def database_node(self) -> str:
        return str(self.world.pods(app="db")[0]["spec"].get("nodeName", ""))

    async def findings(self, reason: str) -> list[Finding]:
        return [finding for finding in await self.monitor.findings() if finding.reason == reason]


@contextlib.asynccontextmanager
async def in_cloud(provider: str = "external") -> AsyncIterator[Cloud]:
    async with serving(cluster=Cluster()) as world:
        cloud = Cloud(world)
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
        subjects = [{"kind": "User", "name": CONTROLLER.name}]
        binding = {"metadata": {"name": "cloud"}, "roleRef": role, "subjects": subjects}
        await world.client.create(CLUSTER_ROLE_BINDINGS, binding)
        for number in (1, 2):
            await world.client.patch(resources.NODES, f"n{number}", at(f"10.0.0.{number}"), subresource="status")
        async with cloud.reign:
            await cloud.switch(provider)
            yield cloud


@virtual
async def test_nodes_in_use_wait_for_the_cloud_and_still_take_pods():
    async with in_cloud() as cloud:
        assert cloud.taints("n1") == {CLOUD_UNINITIALIZED: "PreferNoSchedule"}
        assert cloud.node("n1")["metadata"]["annotations"][PROVIDED_NODE_IP] == "10.0.0.1"
        await cloud.deploy()
        await cloud.world.until(lambda: cloud.world.rolled_out("web"))


@virtual
async def test_a_removed_taint_does_not_come_back_with_a_new_leader():
    async with in_cloud() as cloud:
        await cloud.client.patch(resources.NODES, "n1", {"spec": {"taints": None}})
        await cloud.switch("external")
        assert cloud.taints("n1") == {}


@virtual
async def test_unsetting_the_provider_frees_the_nodes_of_agents_but_not_of_kubelets():
    async with in_cloud() as cloud:
        await cloud.agent("n1").patch(resources.NODES, "n1", {"metadata": {"annotations": {CLAIM: "{}"}}})
        await cloud.switch("")
        assert cloud.taints("n1") == {}
        assert CLOUD_UNINITIALIZED in cloud.taints("n2")


@virtual
async def test_a_load_balancer_keeps_its_addresses_and_a_new_one_is_left_to_the_cloud():
    async with in_cloud("") as cloud:
        await cloud.client.create(resources.SERVICES, service("old", 8000), NAMESPACE)
        await asyncio.sleep(2)
        await cloud.switch("external")
        await cloud.client.create(resources.SERVICES, service("new", 8001), NAMESPACE)
        await asyncio.sleep(5)
        assert addresses(cloud.world, "old") == ["10.0.0.1", "10.0.0.2"]
        assert addresses(cloud.world, "new") == []

        status = {"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.9"}]}}}
        await cloud.controller.patch(resources.SERVICES, "old", status, NAMESPACE, subresource="status")
        await asyncio.sleep(5)
        assert addresses(cloud.world, "old") == ["203.0.113.9"]


@pytest.mark.parametrize("others", [[], [{"type": "InternalIP", "address": "10.9.9.9"}]])
@virtual
async def test_the_cloud_adds_addresses_but_cannot_replace_the_agents(others):
    async with in_cloud() as cloud:
        public = {"type": "ExternalIP", "address": "203.0.113.1"}
        patch = {"status": {"addresses": [*others, public]}}
        await cloud.controller.patch(resources.NODES, "n1", patch, subresource="status")
        await asyncio.sleep(0.1)
        assert cloud.node("n1")["status"]["addresses"] == [*at("10.0.0.1")["status"]["addresses"], public]


@virtual
async def test_a_node_that_waits_in_vain_is_a_finding_until_it_is_initialized():
    async with in_cloud() as cloud:
        assert await cloud.found() == []
        await asyncio.sleep(60)
        assert await cloud.found() == ["NodeAwaitsCloud node/n1", "NodeAwaitsCloud node/n2"]
        await cloud.initialize()
        await asyncio.sleep(5)
        assert await cloud.found() == []


@virtual
async def test_a_pod_that_finds_only_waiting_nodes_is_not_told_to_remove_the_taint():
    async with in_cloud() as cloud:
        for name in ("n1", "n2"):
            await cloud.client.patch(resources.NODES, name, {"spec": {"taints": [WAITS]}})
        await cloud.deploy()
        await asyncio.sleep(30)
        (finding,) = await cloud.findings(reasons.NODES_NOT_READY)
        assert "waiting for the cloud's controller" in finding.cause


@virtual
async def test_the_controller_deletes_only_nodes_that_it_has_identified_or_that_are_new():
    async with in_cloud() as cloud:
        with pytest.raises(StatusError, match="has not identified"):
            await cloud.controller.delete(resources.NODES, "n1")
        await cloud.world.join("new", taints=[WAITS])
        await cloud.controller.delete(resources.NODES, "new")
        await cloud.client.delete(resources.NODES, "n2")
        await cloud.controller.patch(resources.NODES, "n1", {"spec": {"providerID": "c://n1", "taints": None}})
        await cloud.controller.delete(resources.NODES, "n1")


@virtual
async def test_a_stateful_set_moves_only_once_the_cloud_reports_its_machine_as_off():
    async with in_cloud() as cloud:
        await cloud.initialize()
        first = await cloud.start_database()
        await cloud.lose(first)
        assert cloud.database_node() == first
        await cloud.report_off(first)
        assert cloud.database_node() not in ("", first)
        (finding,) = await cloud.findings(reasons.NODE_LOST)
        assert "the cloud reports that its machine is off" in finding.cause

        cloud.world.agents.down.clear()
        await asyncio.sleep(10)
        assert cloud.taints(first) == {}


@virtual
async def test_a_report_from_before_the_machine_came_back_fences_nothing():
    async with in_cloud() as cloud:
        await cloud.initialize()
        first = await cloud.start_database()
        await cloud.report_off(first)
        await cloud.lose(first)
        assert TAINT_OUT_OF_SERVICE not in cloud.taints(first)


@virtual
async def test_reports_about_the_machine_that_a_node_had_earlier_fence_nothing():
    async with in_cloud() as cloud:
        await cloud.initialize()
        first = await cloud.start_database()
        await cloud.agent(first).patch(resources.NODES, first, at("10.0.0.7"), subresource="status")
        await cloud.lose(first)
        await cloud.report_off(first)
        assert cloud.database_node() == first
        assert [finding.object for finding in await cloud.findings(reasons.PROVIDER_ID_OUTDATED)] == [
            Ref("Node", first)
        ]
        with pytest.raises(StatusError, match="has not identified"):
            await cloud.controller.delete(resources.NODES, first)


@pytest.mark.parametrize("replicas", [1, 0])
@virtual
async def test_the_local_volume_of_a_deleted_node_is_kept_and_reported(replicas):
    async with in_cloud() as cloud:
        await cloud.initialize()
        first = await cloud.start_database(local=True)
        (volume,) = cloud.client.all(PERSISTENT_VOLUMES)
        await cloud.client.patch(STATEFUL_SETS, "db", {"spec": {"replicas": replicas}}, NAMESPACE)
        await asyncio.sleep(5)
        await cloud.lose(first)
        await cloud.controller.delete(resources.NODES, first)
        await asyncio.sleep(120)
        assert not cloud.world.ready(app="db")
        assert cloud.client.all(PERSISTENT_VOLUME_CLAIMS)[0]["spec"]["volumeName"] == volume["metadata"]["name"]
        (finding,) = await cloud.findings(reasons.VOLUME_NODE_DELETED)
        assert finding.object == Ref("PersistentVolumeClaim", "data-db-0", NAMESPACE)
        assert f"is on node {first}, which was deleted, and has no backup" in finding.cause


@virtual
async def test_a_master_whose_node_the_cloud_has_deleted_is_to_be_removed():
    async with in_cloud() as cloud:
        await cloud.initialize()
        (masters,) = api_slices([Address("10.0.0.2", 6443)], [])
        await cloud.client.create(resources.ENDPOINT_SLICES, masters, NAMESPACE)
        await cloud.world.until(lambda: bool(cloud.client.read(resources.CONFIG_MAPS, *reversed(MASTER_NODES))))
        # m3 has never been a node.
        down, hosts = {"m2": None, "m3": None}, {"m2": "10.0.0.2", "m3": "10.0.0.3"}
        cloud.plane = ControlPlane({"m1": MasterReport("m1", True), **down}, down, hosts=hosts, leader="m1")
        await cloud.lose("n2")
        assert not any("--gone" in each.next.command for each in await cloud.findings(reasons.MASTER_DOWN))
        await cloud.controller.delete(resources.NODES, "n2")
        await asyncio.sleep(5)
        commands = {each.next.command for each in await cloud.findings(reasons.MASTER_DOWN)}
        assert commands == {"kybern cluster remove m2 --gone", "sudo systemctl start kybern-store kybern-master"}


@pytest.mark.parametrize("spec", [{}, {"taints": None}, {"providerID": "c://mistyped"}])
@virtual
async def test_reports_about_a_node_that_the_cloud_has_not_initialized_count_for_nothing(spec):
    async with in_cloud() as cloud:
        first = await cloud.start_database()
        await cloud.client.patch(resources.NODES, first, {"spec": spec})
        await cloud.lose(first)
        await cloud.report_off(first)
        assert cloud.database_node() == first
        with pytest.raises(StatusError, match="has not identified"):
            await cloud.controller.delete(resources.NODES, first)


@virtual
async def test_switching_off_and_on_does_not_make_an_outdated_provider_id_count_again():
    async with in_cloud() as cloud:
        await cloud.initialize()
        await cloud.agent("n1").patch(resources.NODES, "n1", {"metadata": {"annotations": {CLAIM: "{}"}}})
        await cloud.agent("n1").patch(resources.NODES, "n1", at("10.0.0.7"), subresource="status")
        await cloud.switch("")
        await cloud.switch("external")
        with pytest.raises(StatusError, match="has not identified"):
            await cloud.controller.delete(resources.NODES, "n1")


@pytest.mark.parametrize(("uuid", "moves"), [("first", True), ("second", False)])
@virtual
async def test_a_report_fences_a_node_only_while_it_is_on_the_same_machine(uuid, moves):
    async with in_cloud() as cloud:
        first = await cloud.start_database()
        await cloud.agent(first).patch(resources.NODES, first, on_machine("first"), subresource="status")
        await cloud.initialize()
        await asyncio.sleep(5)
        await cloud.agent(first).patch(resources.NODES, first, on_machine(uuid), subresource="status")
        await cloud.lose(first)
        await cloud.report_off(first)
        assert (cloud.database_node() != first) == moves


@virtual
async def test_a_load_balancer_that_waits_for_the_cloud_gives_up_the_address_of_a_removed_node():
    async with in_cloud("") as cloud:
        await cloud.client.create(resources.SERVICES, service("old", 8000), NAMESPACE)
        await asyncio.sleep(2)
        await cloud.switch("external")
        await cloud.client.delete(resources.NODES, "n2")
        await asyncio.sleep(5)
        assert addresses(cloud.world, "old") == ["10.0.0.1"]


@virtual
async def test_a_conflict_about_a_port_of_the_nodes_ends_with_the_clouds_load_balancer():
    async with in_cloud("") as cloud:
        for name in ("first", "second"):
            await cloud.client.create(resources.SERVICES, service(name, 8000), NAMESPACE)
            await asyncio.sleep(2)
        await cloud.switch("external")
        balancer = {"loadBalancer": {"ingress": [{"ip": "203.0.113.9"}]}}
        await cloud.controller.patch(
            resources.SERVICES, "second", {"status": balancer}, NAMESPACE, subresource="status"
        )
        await asyncio.sleep(5)
        assert (cloud.client.read(resources.SERVICES, "second", NAMESPACE) or {})["status"] == balancer


@virtual
async def test_the_node_of_a_removed_master_is_forgotten():
    async with in_cloud() as cloud:
        (both,) = api_slices([Address("10.0.0.1", 6443)], ["10.0.0.1", "10.0.0.2"])
        await cloud.client.create(resources.ENDPOINT_SLICES, both, NAMESPACE)
        await asyncio.sleep(5)
        (one,) = api_slices([Address("10.0.0.1", 6443)], ["10.0.0.1"])
        await cloud.client.patch(resources.ENDPOINT_SLICES, one["metadata"]["name"], one, NAMESPACE)
        await asyncio.sleep(5)
        noted = cloud.client.read(resources.CONFIG_MAPS, *reversed(MASTER_NODES)) or {}
        assert noted["data"] == {"n1": "10.0.0.1"}


class OneMachine:
    """A gRPC provider. It knows one machine for each node, until that is gone."""

    is_gone = False

    async def does(self) -> SimpleNamespace:
        return SimpleNamespace(machines=True, routes=False)

    async def machine(self, *_: object) -> cloud_pb2.GetMachineResponse:
        if self.is_gone:
            raise MachineGoneError
        return cloud_pb2.GetMachineResponse(provider_id="c://first")


@pytest.mark.parametrize(("uuid", "is_deleted"), [("first", True), ("second", False)])
@virtual
async def test_a_grpc_provider_deletes_no_node_that_another_machine_has_taken_over(uuid, is_deleted, monkeypatch):
    provider = OneMachine()
    monkeypatch.setattr("master.controllers.cloud.nodes.provider_of", lambda *_: provider)
    async with in_cloud("unix:///nonexistent/cloud.sock") as cloud:
        await cloud.agent("n1").patch(resources.NODES, "n1", on_machine("first"), subresource="status")
        await cloud.initialize()
        await asyncio.sleep(5)
        await cloud.agent("n1").patch(resources.NODES, "n1", on_machine(uuid), subresource="status")
        provider.is_gone = True
        await cloud.lose("n1")
        assert (cloud.node("n1") is None) == is_deleted


@virtual
async def test_what_the_clouds_controller_leaves_out_or_refuses_is_a_finding():
    async with in_cloud() as cloud:
        await cloud.initialize()
        await cloud.client.create(resources.DEPLOYMENTS, deployment("web", 1), NAMESPACE)
        document = service("web", 8000)
        document["spec"] |= {"selector": {"app": "web"}, "ports": [{"port": 8000, "targetPort": 8080}]}
        created = decode(await cloud.client.create(resources.SERVICES, document, NAMESPACE), Object)
        await asyncio.sleep(40)
        assert not await cloud.findings("NoLoadBalancer")
        await asyncio.sleep(40)
        assert await cloud.findings("NoLoadBalancer")

        async def give_address(**more: Any) -> None:
            status = {"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.9", **more}]}}}
            await cloud.controller.patch(resources.SERVICES, "web", status, NAMESPACE, subresource="status")
            await asyncio.sleep(5)

        await give_address(ports=[{"port": 8000, "protocol": "TCP", "error": "example.org/Unsupported"}])
        assert "example.org/Unsupported" in (await cloud.findings("PortNotServed"))[0].cause
        await give_address()
        events = EventRecorder(cloud.client, "service-controller", cloud.world.clock)
        async with background(events.run()):
            events.record(created, "SyncLoadBalancerFailed", "no such certificate", type=WARNING)
            await asyncio.sleep(5)
            assert "no such certificate" in (await cloud.findings("PortNotServed"))[0].cause
            events.record(created, "EnsuredLoadBalancer", "Ensured load balancer")
            await asyncio.sleep(5)
            assert not await cloud.findings("PortNotServed")
