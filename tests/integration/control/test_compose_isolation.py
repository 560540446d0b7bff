"""Compose projects are apart and open only the ports that they publish, on a real API server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cli.compose.cluster.state import read_state
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from kybern.api import resources
from kybern.api.kinds.apps import DEPLOYMENTS
from kybern.api.records.compose.docker_network import DEFAULT_POLICY, REACHES
from kybern.api.records.compose.node_ports import ALLOCATE
from kybern.api.resources import NETWORK_POLICIES, SERVICES
from kybern.client.interface import PatchType, WriteOptions
from kybern.config import settings
from kybern.config.models import Cluster
from master.migrations import compose_isolation, compose_node_ports
from master.migrations.legacy_clients import DELAY, keep_policies
from tests.background import background
from tests.integration.control.compose_shop import Shop, open_shop
from tests.waiting import eventually_async

PORTS = "ports: ['8001:80', '81', {target: 82, published: 8002, mode: host}], networks: [default, proxies]"
SHARED = "networks: {proxies: {name: proxies}}"


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def policies(shop: Shop) -> dict[str, Any]:
    return {each["metadata"]["name"]: each["spec"] for each in await shop.client.all("NetworkPolicy")}


async def node_ports(shop: Shop) -> list[int]:
    service = await shop.client.find(("Service", "db-published"))
    assert service is not None
    return [port["nodePort"] for port in service["spec"]["ports"] if "nodePort" in port]


async def test_a_project_admits_only_itself_its_shared_networks_and_its_guests(shop: Shop) -> None:
    await shop.apply(PORTS, SHARED)
    own, shared = {"compose.kybern.io/project": "shop"}, {"matchLabels": {"shared-network.kybern.io/proxies": "true"}}
    written = await policies(shop)
    assert written["project-shop"]["podSelector"] == {"matchLabels": {**own, DEFAULT_POLICY: "true"}}
    assert written["project-shop"]["ingress"][0]["from"] == [
        {"podSelector": {"matchLabels": own}},
        {"podSelector": shared},
        {"namespaceSelector": shared, "podSelector": shared},
        {"namespaceSelector": {"matchLabels": {f"{REACHES}shop": "true"}}},
    ]
    assert DEFAULT_POLICY in written["published-db"]["podSelector"]["matchLabels"]
    assert [port["port"] for port in written["published-db"]["ingress"][0]["ports"]] == [80, 81, 82]
    assert len(written) == 2


async def test_the_migration_writes_the_policies_of_up_and_takes_no_users_policy(shop: Shop) -> None:
    await shop.apply(PORTS, SHARED)
    wanted, client = await policies(shop), shop.world.client
    for name in wanted:
        await client.delete(NETWORK_POLICIES, name, "shop")
    for _ in range(2):
        await compose_isolation.migrate(client)
        assert await policies(shop) == wanted
    await shop.apply(PORTS, SHARED)
    assert "changed" not in shop.said.replace("unchanged", "")
    await client.delete(NETWORK_POLICIES, "published-db", "shop")
    await client.create(NETWORK_POLICIES, {"metadata": {"name": "published-db"}, "spec": {"podSelector": {}}}, "shop")
    await compose_isolation.migrate(client)
    assert "ingress" not in (await policies(shop))["published-db"]


async def test_separated_networks_outlast_down_and_a_rollback(shop: Shop) -> None:
    def labels() -> set[str]:
        return {
            key for key in shop.read(DEPLOYMENTS, "db")["spec"]["template"]["metadata"]["labels"] if "network" in key
        }

    rest = "  web: {image: a, networks: [front]}\nnetworks: {front: }"
    await shop.apply("ports: ['8001:80']")
    assert not labels()
    await shop.apply("ports: ['8001:80'], command: newer", rest)
    await shop.roll_back()
    assert labels() == {"network.compose.kybern.io/default"}
    assert DEFAULT_POLICY not in (await policies(shop))["published-db"]["podSelector"]["matchLabels"]
    before = (await read_state(shop.client)).workloads
    await shop.apply("ports: ['8001:80']", rest)
    assert [each["spec"] for each in (await read_state(shop.client)).workloads] == [each["spec"] for each in before]
    await Lifecycle(shop.client, shop).down(Scope(), volumes=False, orphans=False)
    await eventually_async(lambda: not shop.read(resources.NAMESPACES, "shop"), "no policy holds the namespace")


@pytest.mark.parametrize("ports", ["8001:80", "10000-10200:10000-10200/udp"])
async def test_a_published_port_gets_no_node_port(shop: Shop, ports: str) -> None:
    await shop.apply(f"ports: ['{ports}']")
    assert await node_ports(shop) == []


@pytest.mark.parametrize("cluster", [Cluster(cloud_provider="external"), Cluster(load_balancer_addresses=[])])
async def test_a_balancer_outside_the_cluster_has_its_node_ports(shop: Shop, cluster: Cluster) -> None:
    shop.world.server.settings.set(cluster)
    await shop.apply("ports: ['8001:80']")
    first = await node_ports(shop)
    await shop.apply("ports: ['8001:81']")
    assert await node_ports(shop) == first != []


async def with_node_port(shop: Shop) -> None:
    """Leave the Service as 0.6.0 has stored it."""
    shop.world.server.settings.set(Cluster(cloud_provider="external"))
    await shop.apply("ports: ['8001:80']")
    shop.world.server.settings.set(Cluster())
    assert await node_ports(shop)


async def test_the_migration_takes_the_node_port_unless_the_cluster_has_a_cloud(shop: Shop) -> None:
    await with_node_port(shop)
    client, stored = shop.world.client, {"data": {settings.KEY: "cloud_provider: external"}}
    await compose_node_ports.migrate({"cloud_provider": "external"}, client)
    await client.create(resources.CONFIG_MAPS, {"metadata": {"name": settings.NAME}, **stored}, settings.NAMESPACE)
    await compose_node_ports.migrate({}, client)
    assert await node_ports(shop)
    await client.delete(resources.CONFIG_MAPS, settings.NAME, settings.NAMESPACE)
    await compose_node_ports.migrate({}, client)
    assert await node_ports(shop) == []


async def test_a_node_port_that_a_user_has_asked_for_stays(shop: Shop) -> None:
    await with_node_port(shop)
    before = await node_ports(shop)
    # This is the line of the upgrade note.
    line = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db-published"}, "spec": {ALLOCATE: True}}
    options = WriteOptions(field_manager="kubectl")
    kept = await shop.world.client.patch(SERVICES, "db-published", line, "shop", type=PatchType.APPLY, options=options)
    assert msgspec.json.decode(kept)["spec"][ALLOCATE]
    await compose_node_ports.migrate({}, shop.world.client)
    await shop.apply("ports: ['8001:81']")
    assert await node_ports(shop) == before


async def test_policies_that_the_last_release_removes_as_orphans_come_back_but_not_after_down(shop: Shop) -> None:
    await shop.apply(PORTS, SHARED)
    wanted, client = await policies(shop), shop.world.client
    async with background(keep_policies(client, shop.world.server.lookup)):
        await asyncio.sleep(0)
        for name in wanted:
            await client.delete(NETWORK_POLICIES, name, "shop")

        async def are_back() -> bool:
            return await policies(shop) == wanted

        await eventually_async(are_back)
        # A user's copy of a workload has the project's label too.
        db = await shop.client.find(("Deployment", "db"))
        assert db is not None
        copy = {"metadata": {"name": "copy", "labels": db["metadata"]["labels"]}, "spec": db["spec"] | {"replicas": 0}}
        await client.create(DEPLOYMENTS, copy, "shop")
        await client.delete(DEPLOYMENTS, "db", "shop")
        for name in wanted:
            await client.delete(NETWORK_POLICIES, name, "shop")
        await asyncio.sleep(2 * DELAY)
        assert await policies(shop) == {}


async def test_a_project_that_the_last_release_creates_gets_its_policies(shop: Shop) -> None:
    await shop.apply(PORTS, SHARED)
    wanted, client = await policies(shop), shop.world.client
    (workload,) = (await read_state(shop.client)).history.current.workloads
    await client.delete(DEPLOYMENTS, "db", "shop")
    for name in wanted:
        await client.delete(NETWORK_POLICIES, name, "shop")
    async with background(keep_policies(client, shop.world.server.lookup)):
        await shop.client.apply(workload, force=False)

        async def are_there() -> bool:
            return await policies(shop) == wanted

        await eventually_async(are_there)
