"""Custom resources from end to end: a definition makes a kind, its objects live and die as others do."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.admissionregistration import VALIDATING_POLICIES
from kybern.api.kinds.apiregistration import API_SERVICES
from kybern.api.kinds.flowcontrol import FLOW_SCHEMAS
from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS, NAMESPACES, Resource
from kybern.clock import run_virtual
from tests.integration.control.custom_kinds import CRON, GROUP, conditions, cron, defined, definition
from tests.integration.control.served import ServedWorld, serving

BETA = Resource(GROUP, "v1beta1", "CronTab", "crontabs", defined_by="a definition")


async def stored(world: ServedWorld, name: str = "a") -> dict[str, Any]:
    document: dict[str, Any] = msgspec.json.decode(await world.client.get(CRON, name, "default"))
    return document


async def refused(call: Any) -> StatusError:
    with pytest.raises(StatusError) as raised:
        await call
    return raised.value


def test_custom_resources_are_defaulted_validated_and_scaled():
    async def scenario() -> None:
        async with defined() as world:
            client = world.client
            assert conditions(world, f"crontabs.{GROUP}") == {"NamesAccepted": "True", "Established": "True"}
            await client.create(CRON, cron(hosts=["x"], unknown=1), "default")
            document = await stored(world)
            assert document["spec"] == {"cron": "*", "replicas": 1, "hosts": ["x"]}
            assert "status" not in document
            assert document["metadata"]["generation"] == 1
            error = await refused(client.create(CRON, cron("b", replicas="3"), "default"))
            assert (error.code, error.causes[0].field) == (422, "spec.replicas")
            await client.patch(CRON, "a", {"spec": {"replicas": 3}}, "default", subresource="scale")
            error = await refused(client.patch(CRON, "a", {"spec": {"replicas": 2}}, "default"))
            assert error.message.endswith('spec: Invalid value: "object": only up')
            patch = {"status": {"replicas": 2}, "spec": {"replicas": 9}}
            await client.patch(CRON, "a", patch, "default", subresource="status")
            document = await stored(world)
            assert (document["spec"]["replicas"], document["status"]) == (3, {"replicas": 2})

    run_virtual(scenario())


def test_a_policy_is_type_checked_against_a_kind_that_is_defined_later():
    async def scenario() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):

            def status() -> Any:
                return (world.client.read(VALIDATING_POLICIES, "p") or {}).get("status")

            rule = {"apiGroups": [GROUP], "apiVersions": ["v1"], "resources": ["crontabs"], "operations": ["CREATE"]}
            good, bad = {"expression": "object.spec.cron in object.metadata.labels"}, {"expression": "object.spec.crn"}
            spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [good, bad]}
            await world.client.create(VALIDATING_POLICIES, {"metadata": {"name": "p"}, "spec": spec})
            await world.until(lambda: status() == {"observedGeneration": 1, "typeChecking": {}})
            await world.client.create(CUSTOM_RESOURCE_DEFINITIONS, definition())
            await world.until(lambda: status()["typeChecking"])
            (warning,) = status()["typeChecking"]["expressionWarnings"]
            assert warning["fieldRef"] == "spec.validations[1].expression"
            assert "undefined field 'crn'" in warning["warning"]
            await world.client.patch(VALIDATING_POLICIES, "p", {"spec": {"validations": [good]}})
            await world.until(lambda: status() == {"observedGeneration": 2, "typeChecking": {}})

    run_virtual(scenario())


def test_each_group_version_has_an_api_service():
    async def scenario() -> None:
        async with defined() as world:
            name, others = f"v1.{GROUP}", {"spec": {"service": {"namespace": "default", "name": "elsewhere"}}}

            def service(name: str) -> Any:
                return world.client.read(API_SERVICES, name)

            await world.until(lambda: service(name) and service("v1.apps") and service("v1."))
            assert service(name)["status"]["conditions"][0]["reason"] == "Local"
            await world.until(lambda: conditions(world, "exempt", FLOW_SCHEMAS) == {"Dangling": "False"})
            # Another server's stays as it is, and ours is back when that one goes.
            await world.client.patch(API_SERVICES, "v1.apps", others)
            await world.client.delete(API_SERVICES, "v1.apps")
            await world.until(lambda: service("v1.apps") and "service" not in service("v1.apps")["spec"])
            await world.client.delete(CUSTOM_RESOURCE_DEFINITIONS, f"crontabs.{GROUP}")
            await world.until(lambda: service(name) is None)

    run_virtual(scenario())


def test_none_conversion_changes_only_the_api_version():
    async def scenario() -> None:
        async with defined() as world:
            await world.client.create(BETA, {**cron(), "apiVersion": BETA.api_version, "kind": "CronTab"}, "default")
            assert (await stored(world))["apiVersion"] == CRON.api_version
            assert b'"apiVersion":"stable.example.com/v1beta1"' in await world.client.get(BETA, "a", "default")
            assert (await refused(world.client.create(BETA, cron("b", cron="a b"), "default"))).code == 422

    run_virtual(scenario())


def test_a_later_default_reaches_older_objects():
    async def scenario() -> None:
        async with defined() as world:
            client = world.client
            await client.create(CRON, cron(), "default")
            name = f"crontabs.{GROUP}"
            changed = msgspec.json.decode(await client.get(CUSTOM_RESOURCE_DEFINITIONS, name))
            for each in changed["spec"]["versions"]:
                properties = each["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]
                properties["zone"] = {"type": "string", "default": "UTC"}
            await client.update(CUSTOM_RESOURCE_DEFINITIONS, name, changed)
            await asyncio.sleep(1)
            assert (await stored(world))["spec"] == {"cron": "*", "replicas": 1, "zone": "UTC"}
            await client.patch(CRON, "a", {"spec": {"replicas": 2}}, "default")
            completed = {"cron": "*", "replicas": 2, "zone": "UTC"}
            await world.until(lambda: [d["spec"] for d in client.all(CRON)] == [completed])

    run_virtual(scenario())


def test_custom_resources_are_deleted_with_their_namespace_and_owner():
    async def scenario() -> None:
        async with defined() as world:
            client = world.client
            await client.create(NAMESPACES, {"metadata": {"name": "team"}})
            await client.create(CRON, cron(), "team")
            await client.delete(NAMESPACES, "team")
            await world.until(lambda: client.read(NAMESPACES, "team") is None)
            assert client.all(CRON) == []
            await client.create(CRON, cron(), "default")
            owner = await stored(world)
            reference = {
                "apiVersion": CRON.api_version,
                "kind": "CronTab",
                "name": "a",
                "uid": owner["metadata"]["uid"],
            }
            owned = {"metadata": {"name": "owned", "ownerReferences": [reference]}}
            await client.create(resources.CONFIG_MAPS, owned, "default")
            await client.delete(CRON, "a", "default")
            await world.until(lambda: client.read(resources.CONFIG_MAPS, "owned", "default") is None)

    run_virtual(scenario())


def test_deleting_a_crd_deletes_its_custom_resources():
    async def scenario() -> None:
        async with defined() as world:
            client = world.client
            await client.create(CRON, cron(), "default")
            await client.delete(CUSTOM_RESOURCE_DEFINITIONS, f"crontabs.{GROUP}")
            await world.until(lambda: client.read(CUSTOM_RESOURCE_DEFINITIONS, f"crontabs.{GROUP}") is None)
            await world.until(lambda: world.server.registry.find(GROUP, "v1", "crontabs") is None)
            assert (await refused(client.list(CRON))).code == 404
            # Defined again, the kind begins without objects.
            await client.create(CUSTOM_RESOURCE_DEFINITIONS, definition())
            await world.until(lambda: world.server.registry.find(GROUP, "v1", "crontabs") is not None)
            assert (await client.list(CRON)).items == []

    run_virtual(scenario())


def test_conflicting_crd_names_are_not_accepted_until_free():
    async def scenario() -> None:
        async with defined() as world:
            await world.client.create(CUSTOM_RESOURCE_DEFINITIONS, definition(plural="crons", kind="CronTab"))
            name = f"crons.{GROUP}"
            await world.until(lambda: conditions(world, name) == {"NamesAccepted": "False", "Established": "False"})
            await world.client.delete(CUSTOM_RESOURCE_DEFINITIONS, f"crontabs.{GROUP}")
            await world.until(lambda: conditions(world, name) == {"NamesAccepted": "True", "Established": "True"})

    run_virtual(scenario())
