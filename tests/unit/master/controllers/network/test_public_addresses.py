"""Which public addresses nodes get, and what follows for load balancers and Ingresses."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.records.nodes.node_network import ANNOTATION, NodeNetwork
from kybern.api.types import Node
from kybern.api.types.cluster import PUBLIC_ADDRESSES
from kybern.api.types.ingresses import PORT_LABELS, SERVING
from kybern.clock import run_virtual
from kybern.config import settings
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from kybern.problems import PROBLEMS, Problems, problems
from master.controllers.cloud.public_addresses import grant
from tests.unit.master.cluster import NAMESPACE, World, node
from tests.unit.master.controllers.network.load_balancers import addresses, service

A, B, C = "203.0.113.1", "203.0.113.2", "203.0.113.3"
AUTO = {"public_addresses": "auto"}


def reporting(*endpoints: str, nat: str = "") -> dict[str, Any]:
    return {"annotations": {ANNOTATION: NodeNetwork(nat, endpoints).encode()}}


def host(number: int, *endpoints: str, nat: str = "", has: str = "", ready: bool = True, internal: str = "") -> Node:
    metadata = {"name": f"n{number}", "creationTimestamp": f"202{number}-01-01T00:00:00Z"}
    annotations = reporting(*endpoints, nat=nat)["annotations"] | {PUBLIC_ADDRESSES: has}
    status = {
        "addresses": [
            {"type": "InternalIP", "address": internal or f"10.0.0.{number}"},
            {"type": "ExternalIP", "address": "192.0.2.99"},
        ],
        "conditions": [{"type": "Ready", "status": str(ready)}],
    }
    return msgspec.convert({"metadata": metadata | {"annotations": annotations}, "status": status}, Node)


@pytest.mark.parametrize(
    ("nodes", "stored", "expected"),
    [
        ([host(1, A, B), host(2, internal=C)], AUTO, {"n1": [A, B], "n2": [C]}),
        ([host(1, A), host(2, internal=C)], {"public_addresses": "never"}, {}),
        ([host(1, A)], {"public_addresses": "never", "public_address_of": {"n1": B}}, {"n1": [B]}),
        # Neither the router's address nor the one that it hides is the node's.
        ([host(1, nat=A), host(2, nat=A, internal=B)], AUTO, {}),
        ([host(1, "198.18.0.1", "192.168.1.1", "2001:db8::1", "nonsense")], AUTO, {}),
        ([host(1, A, B)], AUTO | {"virtual_address": A, "load_balancer_addresses": [f"{B}/32"]}, {}),
        ([host(1, A), host(2, internal=A)], AUTO, {"n2": [A]}),
        ([host(1, A), host(2, A, has=A)], AUTO, {"n2": [A]}),
        ([host(2, A), host(1, A)], AUTO, {"n1": [A]}),
        ([host(1, A, has=A, ready=False), host(2, A)], AUTO, {"n2": [A]}),
        ([host(1, A, has=A), host(2, B)], AUTO | {"public_address_of": {"n2": A}}, {"n2": [A]}),
        ([host(1, A), host(2, A, has=A)], AUTO | {"public_address_of": {"n2": "none"}}, {}),
        ([host(1, A), host(2, A)], AUTO | {"public_address_of": {"n2": "none"}}, {}),
        ([host(1), host(2)], {"public_address_of": {"n1": "10.0.0.2"}}, {}),
    ],
)
def test_who_gets_an_address(nodes: list[Node], stored: dict[str, Any], expected: dict[str, list[str]]) -> None:
    assert grant(nodes, (), settings.overlay(Cluster(), stored)) == expected


@pytest.mark.parametrize("stated", [{"n1": "example.org"}, {"n1": "127.0.0.1"}, {"n1": "10.244.0.1"}, {"N 1": A}])
def test_a_stated_address_must_be_usable(stated: dict[str, str]) -> None:
    with pytest.raises(ValueError, match=r"^public_address_of"):
        settings.overlay(Cluster(), {"public_address_of": stated})


@contextlib.asynccontextmanager
async def upgraded() -> AsyncIterator[tuple[World, LiveSettings]]:
    """A node with two networks and one with a private address, and a load balancer that asks for sshd's port too."""
    world = World()
    world.cluster = Cluster(public_addresses="never")
    PROBLEMS.set(Problems(world.clock.monotonic))
    for number, endpoints in ((1, [A]), (2, [])):
        labels = {SERVING: "true", PORT_LABELS["HTTP"]: "80", PORT_LABELS["HTTPS"]: "443"}
        document = node(f"n{number}", world.clock.now(), labels=labels)
        document["metadata"] |= reporting(*endpoints)
        document["status"]["addresses"] = [{"type": "InternalIP", "address": f"10.0.0.{number}"}]
        world.client.put(resources.NODES, document)
    await world.client.create(resources.SERVICES, service("web", ports=[{"port": 8001}, {"port": 22}]), NAMESPACE)
    async with world.agents_running(), world.leading() as context:
        await asyncio.sleep(5)
        yield world, context.settings


async def configure(live: LiveSettings, **stored: Any) -> None:
    live.set(settings.overlay(Cluster(), stored))
    await asyncio.sleep(5)


def external(world: World) -> list[str]:
    listed = (entry for each in world.client.all(resources.NODES) for entry in each["status"]["addresses"])
    return [entry["address"] for entry in listed if entry["type"] == "ExternalIP"]


def causes() -> list[str]:
    return [finding.cause for finding in problems().current() if finding.reason.startswith("Public")]


def test_an_upgrade_opens_nothing_until_it_is_asked_to() -> None:
    async def main() -> None:
        async with upgraded() as (world, live):
            assert (addresses(world, "web"), external(world)) == (["10.0.0.1", "10.0.0.2"], [])
            await configure(live, public_addresses="auto")
            assert (addresses(world, "web"), external(world), causes()) == ([A, "10.0.0.1", "10.0.0.2"], [A], [])

    run_virtual(main())


def test_services_and_ingresses_follow_an_address_that_changes() -> None:
    async def main() -> None:
        async with upgraded() as (world, live):
            ingress = {"metadata": {"name": "site"}, "spec": {"ingressClassName": "kybern"}}
            await world.client.create(resources.INGRESSES, ingress, NAMESPACE)
            await configure(live, public_addresses="auto")
            await world.client.patch(resources.NODES, "n1", {"metadata": reporting(B)})
            await asyncio.sleep(5)
            assert (addresses(world, "web"), external(world)) == ([B, "10.0.0.1", "10.0.0.2"], [B])
            listed = world.client.all(resources.INGRESSES)[0]["status"]["loadBalancer"]["ingress"]
            assert listed == [{"ip": "10.0.0.2"}, {"ip": B}]
            outdated = world.client.all(resources.NODES)[0]["status"]["addresses"]
            await configure(live, public_addresses="never")
            await world.client.patch(resources.NODES, "n1", {"status": {"addresses": outdated}}, subresource="status")
            await asyncio.sleep(5)
            assert (addresses(world, "web"), external(world)) == (["10.0.0.1", "10.0.0.2"], [])

    run_virtual(main())


def test_a_stated_address_of_no_node_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("master.controllers.cloud.public_addresses._JOINING", 8.0)

    async def main() -> None:
        async with upgraded() as (_, live):
            await configure(live, public_addresses="never", public_address_of={"n1": A, "n9": B})
            assert causes() == []
            await asyncio.sleep(5)
            assert causes() == ["The setting public_address_of.n9 has no effect, because there is no such node."]

    run_virtual(main())


def test_an_empty_value_withdraws_an_address_that_the_masters_files_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """`kybern config unset` brings the value of the files back, so the finding must not recommend it."""
    monkeypatch.setattr("master.controllers.cloud.public_addresses._JOINING", 1.0)
    in_files = Cluster(public_addresses="auto", public_address_of={"n1": B, "renamed": C})

    async def main() -> None:
        async with upgraded() as (world, live):
            live.set(in_files)
            await asyncio.sleep(5)
            [step] = (finding.next for finding in problems().current() if finding.reason == "PublicAddressIgnored")
            assert (external(world), step.command) == ([B], "kybern config set public_address_of.renamed=")
            live.set(settings.overlay(in_files, {"public_address_of": {"n1": "", "renamed": ""}}))
            await asyncio.sleep(5)
            assert (external(world), causes()) == ([A], [])

    run_virtual(main())
