"""The findings about webhooks and policies that add-ons have registered, on virtual time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import StatusError, unavailable
from kybern.api.kinds.admissionregistration import (
    MUTATING_WEBHOOKS,
    VALIDATING_BINDINGS,
    VALIDATING_POLICIES,
    VALIDATING_WEBHOOKS,
)
from kybern.api.resources import CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS
from kybern.findings import Finding, Next, Ref
from kybern.problems import PROBLEMS, Problems, problems
from tests.integration.control.custom_kinds import CRON, GROUP, cron, definition
from tests.integration.control.findings import Checked, checked, service
from tests.integration.control.webhooks import EVERYTHING, answers, hook, register
from tests.unit.master.cluster import NAMESPACE, image_patch
from tests.virtual_time import virtual

BY_SERVICE = {"service": {"namespace": NAMESPACE, "name": "web", "port": 8080}}
CRD = f"crontabs.{GROUP}"


@contextlib.asynccontextmanager
async def failing_calls(why: str) -> AsyncIterator[Checked]:
    async def post(*_: Any) -> Any:
        raise unavailable(why)

    PROBLEMS.set(Problems(asyncio.get_running_loop().time))
    async with checked() as cluster:
        cluster.world.server.webhooks.post = post
        yield cluster


async def define(cluster: Checked) -> resources.Resource:
    """A kind with a conversion webhook and one object; returns the version that needs the webhook."""
    document, webhook = definition(), {"clientConfig": BY_SERVICE, "conversionReviewVersions": ["v1"]}
    document["spec"]["conversion"] = {"strategy": "Webhook", "webhook": webhook}
    await cluster.client.create(CUSTOM_RESOURCE_DEFINITIONS, document)
    await asyncio.sleep(2)
    await cluster.client.create(CRON, cron(), NAMESPACE)
    other = cluster.world.server.registry.find(GROUP, "v1beta1", "crontabs")
    assert other is not None
    return other


async def first_finding(cluster: Checked, resource: resources.Resource, name: str) -> Finding:
    finding = (await cluster.why(resource, name)).finding
    assert finding is not None
    return finding


def reported() -> list[str]:
    return [finding.reason for finding in problems().current()]


@pytest.mark.parametrize(
    ("kind", "policy", "expected"),
    [
        (VALIDATING_WEBHOOKS, "Fail", "WebhookFails webhook/a.hooks.example"),
        (MUTATING_WEBHOOKS, "Ignore", "AdmissionSkipped mutatingwebhookconfiguration/hooks"),
    ],
)
@virtual
async def test_a_webhook_without_a_server_is_a_finding_until_it_has_one(kind, policy, expected):
    async with checked() as cluster:
        await register(cluster.world, kind, hook("secrets", clientConfig=BY_SERVICE, failurePolicy=policy))
        assert await cluster.watch(40) == {()}
        await asyncio.sleep(20)
        assert await cluster.found() == [expected]
        assert (await first_finding(cluster, kind, "hooks")).next.command.startswith("kubectl delete")
        await cluster.deploy(replicas=1)
        await cluster.client.create(resources.SERVICES, service("web", "web"), NAMESPACE)
        await asyncio.sleep(8)
        await cluster.client.patch(resources.DEPLOYMENTS, "web", image_patch("v2"), NAMESPACE)
        assert await cluster.watch(60) == {()}
        await cluster.client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 0}}, NAMESPACE)
        await asyncio.sleep(60)
        assert await cluster.found() == [expected]
        await cluster.client.patch(resources.DEPLOYMENTS, "web", image_patch("absent"), NAMESPACE)
        await cluster.client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 1}}, NAMESPACE)
        # It waits for new pods as long as their own findings do.
        assert await cluster.watch(12) == {()}
        await asyncio.sleep(30)
        assert expected in await cluster.found()
        await cluster.client.delete(kind, "hooks")
        await asyncio.sleep(8)
        assert expected not in await cluster.found()


@pytest.mark.parametrize("ending", ["recovery", "deletion"])
@virtual
async def test_a_webhook_whose_calls_keep_failing_is_a_finding(ending):
    async with failing_calls("certificate verify failed") as cluster:
        await register(cluster.world, VALIDATING_WEBHOOKS, hook("secrets"))
        for expected in ([], ["WebhookFails"]):
            with pytest.raises(StatusError):
                await cluster.client.create(resources.SECRETS, {"metadata": {"name": "s"}}, NAMESPACE)
            await asyncio.sleep(60)
            assert reported() == expected
        if ending == "recovery":
            answers(cluster.world)
            await cluster.client.create(resources.SECRETS, {"metadata": {"name": "s"}}, NAMESPACE)
        else:
            await cluster.client.delete(VALIDATING_WEBHOOKS, "hooks")
        await asyncio.sleep(1)
        assert reported() == []


@virtual
async def test_a_conversion_webhook_that_is_down_is_a_finding():
    async with failing_calls("certificate verify failed") as cluster:
        other = await define(cluster)
        for _ in range(2):
            await asyncio.sleep(60)
            with pytest.raises(StatusError):
                await cluster.client.get(other, "a", NAMESPACE)
        assert reported() == ["ConversionFails"]
        assert await cluster.found() == [f"ConversionFails webhook/{CRD}"]
        await cluster.client.patch(CRON, "a", {"metadata": {"finalizers": ["example.org/held"]}}, NAMESPACE)
        await cluster.client.delete(CUSTOM_RESOURCE_DEFINITIONS, CRD)
        await asyncio.sleep(60)
        assert (await first_finding(cluster, CUSTOM_RESOURCE_DEFINITIONS, CRD)).reason == "ConversionFails"
        await cluster.client.patch(CRON, "a", {"metadata": {"finalizers": None}}, NAMESPACE)
        await asyncio.sleep(60)
        assert (reported(), await cluster.found()) == ([], [])


@virtual
async def test_a_namespace_that_waits_for_a_conversion_leads_to_the_definition():
    async with failing_calls("connection refused") as cluster:
        await define(cluster)
        await cluster.client.create(resources.NAMESPACES, {"metadata": {"name": "old", "finalizers": ["a.example/b"]}})
        await cluster.client.delete(resources.NAMESPACES, "old")
        await asyncio.sleep(20)
        message = f"conversion webhook for {GROUP}/v1beta1, Kind=CronTab failed: connection refused"
        status = {"conditions": [{"type": "NamespaceDeletionContentFailure", "status": "True", "message": message}]}
        await cluster.client.patch(resources.NAMESPACES, "old", {"status": status}, subresource="status")
        assert (await first_finding(cluster, resources.NAMESPACES, "old")).next.command == f"kybern why crd/{CRD}"


@virtual
async def test_a_policy_without_its_parameters_is_a_finding():
    async with checked() as cluster:
        policy = {
            "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
            "matchConstraints": {"resourceRules": [EVERYTHING | {"resources": ["secrets"]}]},
            "validations": [{"expression": "true"}],
        }
        reference = {"name": "limits", "namespace": NAMESPACE, "parameterNotFoundAction": "Deny"}
        binding = {"policyName": "p", "paramRef": reference, "validationActions": ["Deny"]}
        await cluster.client.create(VALIDATING_POLICIES, {"metadata": {"name": "p"}, "spec": policy})
        await cluster.client.create(VALIDATING_BINDINGS, {"metadata": {"name": "b"}, "spec": binding})
        await asyncio.sleep(60)
        assert await cluster.found() == ["PolicyParamsMissing validatingadmissionpolicybinding/b"]
        assert (await cluster.why(VALIDATING_POLICIES, "p")).state == "Broken"
        await cluster.client.create(CONFIG_MAPS, {"metadata": {"name": "limits"}}, NAMESPACE)
        assert await cluster.watch(8) == {()}


@virtual
async def test_a_dead_server_of_several_webhooks_is_one_finding():
    async with checked() as cluster:
        await register(cluster.world, VALIDATING_WEBHOOKS, hook("secrets", clientConfig=BY_SERVICE))
        await register(cluster.world, MUTATING_WEBHOOKS, hook("pods", clientConfig=BY_SERVICE, name="b.hooks.example"))
        await cluster.deploy()
        cause = 'The API refuses it: Internal error occurred: failed calling webhook "b.hooks.example": no endpoints.'
        await cluster.publish("n1", Finding(reasons.POD_STATUS_REFUSED, cause, Next("Read the log"), Ref("Node", "n1")))
        await asyncio.sleep(80)
        (finding,) = await cluster.monitor.findings()
        assert finding.reason == "WebhookFails"
        assert {"deployment/web", "node/n1"} <= set(map(str, finding.affected))


@pytest.mark.parametrize(("matched", "further"), [("secrets", ["Overdue deployment/web"]), ("*/*", [])])
@virtual
async def test_a_dead_webhook_stands_for_its_service_and_for_unknown_causes_if_it_matches_everything(matched, further):
    async with checked() as cluster:
        cluster.world.agents.waits["stuck"] = {"reason": "ContainerCreating"}
        await cluster.deploy(replicas=1, image="stuck")
        await cluster.client.create(resources.SERVICES, service("hooks", "absent"), NAMESPACE)
        await asyncio.sleep(5)
        target = {"service": {"namespace": NAMESPACE, "name": "hooks", "port": 8080}}
        await register(cluster.world, VALIDATING_WEBHOOKS, hook(matched, operations=("DELETE",), clientConfig=target))
        await asyncio.sleep(70)
        assert sorted(await cluster.found()) == [*further, "WebhookFails webhook/a.hooks.example"]
