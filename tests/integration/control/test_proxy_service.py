"""The Service in front of the built-in proxies, with the real API server and controllers, on virtual time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest
import yaml

from kybern import reasons
from kybern.api import resources
from kybern.api.helpers.cloud import PROXY_SERVICE
from kybern.api.types.ingresses import AUTOSTART, PORT_LABELS, PROXY_READY, SERVING
from kybern.config.models import Cluster
from tests.integration.control.findings import Checked
from tests.integration.control.gateways import GATEWAYS, installed, make
from tests.integration.control.served import ServedWorld, serving
from tests.manual import ROOT
from tests.unit.master.cluster import NAMESPACE, ready_condition
from tests.virtual_time import virtual

EXAMPLE = yaml.safe_load((ROOT / "examples/cloud-load-balancer.yaml").read_text())


async def change(world: ServedWorld, patch: dict[str, Any], subresource: str = "") -> None:
    name, namespace = PROXY_SERVICE.name, PROXY_SERVICE.namespace
    await world.client.patch(resources.SERVICES, name, patch, namespace, subresource=subresource)
    await asyncio.sleep(5)


async def assign(world: ServedWorld, *entries: dict[str, str]) -> None:
    await change(world, {"status": {"loadBalancer": {"ingress": list(entries) or None}}}, "status")


def endpoints(world: ServedWorld) -> dict[str, list[int]]:
    """The ports of the Service's ready endpoints, by node."""
    return {
        endpoint["nodeName"]: [port["port"] for port in each["ports"]]
        for each in world.client.all(resources.ENDPOINT_SLICES)
        if each["metadata"]["name"].startswith(PROXY_SERVICE.name)
        for endpoint in each["endpoints"]
        if endpoint["conditions"]["ready"]
    }


@contextlib.asynccontextmanager
async def balanced(provider: str = "external") -> AsyncIterator[ServedWorld]:
    """Two nodes that can run the proxy, the example's Service, and then an Ingress."""
    async with serving(cluster=Cluster(cloud_provider=provider)) as world, world.reign("m1"):
        for number in (1, 2):
            status = {
                "addresses": [{"type": "InternalIP", "address": f"10.0.0.{number}"}],
                "declaredFeatures": [AUTOSTART],
                "conditions": [ready_condition(world.clock.now()), {"type": PROXY_READY, "status": "True"}],
            }
            await world.client.patch(resources.NODES, f"n{number}", {"status": status}, subresource="status")
        await world.client.create(resources.SERVICES, EXAMPLE, PROXY_SERVICE.namespace)
        await asyncio.sleep(5)
        spec = {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}
        await world.client.create(resources.INGRESSES, {"metadata": {"name": "site"}, "spec": spec}, NAMESPACE)
        await asyncio.sleep(5)
        yield world


def test_the_guide_shows_the_example():
    shown = (ROOT / "docs/cloud.md").read_text().partition("```yaml")[2].partition("```")[0]
    assert yaml.safe_load(shown) == EXAMPLE


@pytest.mark.parametrize("provider", ["external", ""])
@virtual
async def test_the_service_leads_to_the_proxies_that_listen(provider):
    async with balanced(provider) as world:
        assert endpoints(world) == {"n1": [80, 443], "n2": [80, 443]}
        world.agents.down.add("n2")
        await world.until(lambda: endpoints(world) == {"n1": [80, 443]})


@virtual
async def test_the_target_ports_stand_for_a_proxys_own_ports():
    async with balanced() as world:
        labels = {SERVING: "true", PORT_LABELS["HTTP"]: "8080", PORT_LABELS["HTTPS"]: "8443"}
        await world.client.patch(resources.NODES, "n1", {"metadata": {"labels": labels}})
        await change(world, {"spec": {"ports": [{"name": "ends-tls", "port": 443, "targetPort": 80}]}})
        assert endpoints(world) == {"n1": [8080]}


@virtual
async def test_with_a_selector_it_is_an_ordinary_service():
    async with balanced() as world:
        await change(world, {"spec": {"selector": {"app": "traefik"}}})
        assert endpoints(world) == {}


@virtual
async def test_ingresses_have_the_load_balancers_addresses_while_there_is_one():
    async with balanced() as world:

        def published() -> object:
            return world.client.all(resources.INGRESSES)[0]["status"]["loadBalancer"]["ingress"]

        await assign(world, {"ip": "203.0.113.9"}, {"hostname": "lb.example"})
        assert published() == [{"ip": "203.0.113.9"}, {"hostname": "lb.example"}]
        await assign(world)
        assert published() == [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]


@virtual
async def test_gateways_have_the_load_balancers_name():
    async with installed() as world:
        document = EXAMPLE | {"spec": EXAMPLE["spec"] | {"loadBalancerClass": "example.org/cloud"}}
        await world.client.create(resources.SERVICES, document, PROXY_SERVICE.namespace)
        await assign(world, {"hostname": "lb.example"})
        listeners = [{"name": "http", "protocol": "HTTP", "port": 80}]
        status = await make(world, GATEWAYS, "door", gatewayClassName="kybern", listeners=listeners)
        assert status["addresses"] == [{"type": "Hostname", "value": "lb.example"}]


@pytest.mark.parametrize(
    ("spec", "says"),
    [
        ({"externalTrafficPolicy": "Cluster"}, "without externalTrafficPolicy Local"),
        ({"ports": [{"port": 8080}]}, "port 8080 leads nowhere"),
    ],
)
@virtual
async def test_a_wrong_policy_or_port_is_a_finding_for_as_long_as_it_lasts(spec, says):
    async with balanced() as world:
        await change(world, {"spec": spec})
        await asyncio.sleep(700)
        findings = await Checked(world).monitor.findings()
        (finding,) = (each for each in findings if each.reason == reasons.PROXY_SERVICE_INVALID)
        assert says in finding.cause
