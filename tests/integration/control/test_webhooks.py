"""Webhooks and connections, webhooks and custom resources, and webhooks that are slow or would hold themselves."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.errors import StatusError, unavailable
from kybern.api.kinds.admissionregistration import MUTATING_WEBHOOKS, VALIDATING_POLICIES, VALIDATING_WEBHOOKS
from kybern.clock import run_virtual
from kybern.document import Document
from master.interface import Body, Target, User, WriteOptions
from tests.integration.apiserver import api as objects
from tests.integration.apiserver.api import Api
from tests.integration.control.custom_kinds import CRON, cron, defined, definition
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.webhooks import EVERYTHING, answers, hook, register
from tests.unit.master.cluster import NAMESPACE

ADMIN = User("kubernetes-admin", ("system:masters",))


async def addressed(world: ServedWorld) -> None:
    """The node can be reached, as connections need."""
    status = {"status": {"addresses": [{"type": "InternalIP", "address": "192.168.7.11"}]}}
    await world.client.patch(resources.NODES, "n1", status, subresource="status")
    await world.until(lambda: bool((world.client.read(resources.NODES, "n1") or {})["status"].get("addresses")))


def test_custom_resources_definitions_and_attaching() -> None:
    async def main() -> None:
        async with defined() as world:
            reviews = answers(world, allowed=False)
            await register(
                world, VALIDATING_WEBHOOKS, hook("crontabs", "customresourcedefinitions", "pods/attach", "pods/exec")
            )
            with pytest.raises(StatusError, match="denied the request"):
                await world.client.create(CRON, cron(), NAMESPACE)
            with pytest.raises(StatusError, match="denied the request"):
                await world.client.create(
                    resources.CUSTOM_RESOURCE_DEFINITIONS, definition(plural="others", kind="Other")
                )
            await world.join("n1")
            await addressed(world)
            pod = {"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}}
            await world.client.create(resources.PODS, pod, NAMESPACE)
            reviews.clear()
            target = Target(resources.PODS, NAMESPACE, "p", "attach")
            with pytest.raises(StatusError, match="denied the request"):
                await world.server.handlers.locate(
                    ADMIN, target, "c", verb="create", asked={"kind": "PodAttachOptions", "stdin": True}
                )
            (request,) = reviews
            assert (request["operation"], request["subResource"], request["name"]) == ("CONNECT", "attach", "p")
            assert request["object"] == {"apiVersion": "v1", "kind": "PodAttachOptions", "stdin": True}
            assert request["userInfo"]["username"] == ADMIN.name
            # Logs are read, not connected to.
            await world.server.handlers.locate(ADMIN, Target(resources.PODS, NAMESPACE, "p", "log"), "c", verb="get")

    run_virtual(main())


def test_admission_policy_denies_pod_exec() -> None:
    async def main() -> None:
        async with serving(nodes=1) as world, world.reign("m1"):
            await addressed(world)
            rule = {**EVERYTHING, "resources": ["pods/exec"], "operations": ["CONNECT"]}
            spec = {
                "matchConstraints": {"resourceRules": [rule]},
                "validations": [{"expression": "object.command[0] != 'sh'", "message": "no shells"}],
            }
            await world.client.create(VALIDATING_POLICIES, {"metadata": {"name": "calm"}, "spec": spec})
            binding = {"policyName": "calm", "validationActions": ["Deny"]}
            bindings = resources.built_in().by_kind(
                "admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicyBinding"
            )
            assert bindings is not None
            await world.client.create(bindings, {"metadata": {"name": "calm"}, "spec": binding})
            pod = {"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}}
            await world.client.create(resources.PODS, pod, NAMESPACE)
            await world.until(lambda: world.client.read(bindings, "calm") is not None)
            target = Target(resources.PODS, NAMESPACE, "p", "exec")
            exec_options = {"kind": "PodExecOptions", "command": ["sh"]}
            with pytest.raises(StatusError, match="no shells"):
                await world.server.handlers.locate(ADMIN, target, "c", verb="create", asked=exec_options)
            await world.server.handlers.locate(
                ADMIN, target, "c", verb="create", asked={**exec_options, "command": ["date"]}
            )

    run_virtual(main())


def test_webhook_mutations_are_pruned_and_defaulted() -> None:
    async def main() -> None:
        async with defined() as world:
            answers(
                world, [{"op": "add", "path": "/spec/hosts", "value": ["a"]}, {"op": "add", "path": "/x", "value": 1}]
            )
            await register(world, MUTATING_WEBHOOKS, hook("crontabs"))
            stored = msgspec.json.decode(await world.client.create(CRON, cron(), NAMESPACE))
            assert stored["spec"]["hosts"] == ["a"]
            assert "x" not in stored
            await world.client.delete(MUTATING_WEBHOOKS, "hooks")
            answers(world, [{"op": "add", "path": "/spec/initContainers", "value": [{"name": "first", "image": "i"}]}])
            await register(world, MUTATING_WEBHOOKS, hook("pods", operations=("CREATE",)))
            pod = {"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
            stored = msgspec.json.decode(await world.client.create(resources.PODS, pod, NAMESPACE))
            assert stored["spec"]["initContainers"][0]["terminationMessagePolicy"] == "File"

    run_virtual(main())


def test_slow_webhook_times_out() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):

            async def post(config: Mapping[str, Any], body: Document, seconds: float) -> Document:
                raise unavailable(f"no answer within {seconds:.0f} s")

            world.server.webhooks.post = post
            await register(world, VALIDATING_WEBHOOKS, hook("configmaps", timeoutSeconds=1))
            with pytest.raises(StatusError, match=r'failed calling webhook "a\.hooks\.example": no answer within 1 s'):
                await world.client.create(resources.CONFIG_MAPS, {"metadata": {"name": "a"}}, NAMESPACE)
            lenient = {"webhooks": [hook("configmaps", timeoutSeconds=1, failurePolicy="Ignore")]}
            await world.client.patch(VALIDATING_WEBHOOKS, "hooks", lenient)
            await world.until(
                lambda: (
                    (world.client.read(VALIDATING_WEBHOOKS, "hooks") or {})["webhooks"][0]["failurePolicy"] == "Ignore"
                )
            )
            await world.client.create(resources.CONFIG_MAPS, {"metadata": {"name": "a"}}, NAMESPACE)

    run_virtual(main())


def test_webhooks_cannot_block_deletion_of_webhook_configurations() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):
            reviews = answers(world, allowed=False)
            await register(world, VALIDATING_WEBHOOKS, hook("*", "*/*"))
            await world.client.delete(VALIDATING_WEBHOOKS, "hooks")
            assert not [a for a in reviews if a["resource"]["group"] == "admissionregistration.k8s.io"]

    run_virtual(main())


def test_a_condition_that_does_not_compile_is_refused() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            condition = {"name": "c", "expression": "object.metadata.name =="}
            for resource in (VALIDATING_WEBHOOKS, MUTATING_WEBHOOKS):
                with pytest.raises(
                    StatusError, match=r"webhooks\[0\].matchConditions\[0\].expression.*compilation failed"
                ):
                    await register(world, resource, hook("pods", matchConditions=[condition]))

    run_virtual(main())


def test_an_eviction_is_no_deletion_to_webhooks_but_is_one_to_the_node_restriction() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            api = Api(world.server)
            await api.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}})
            await api.create(resources.PODS, objects.pod("p", nodeName="n1"))
            answers(world, allowed=False)
            await register(world, VALIDATING_WEBHOOKS, hook("pods", operations=("DELETE",)))
            with pytest.raises(StatusError, match="denied the request"):
                await api.delete(resources.PODS, "p")
            stranger = api.as_user(User("system:node:n2", ("system:nodes", "system:masters")))
            with pytest.raises(StatusError, match="set to itself"):
                await stranger.post(resources.PODS, "p", "eviction", {})
            await api.post(resources.PODS, "p", "eviction", {})
            assert "deletionTimestamp" in (await api.get(resources.PODS, "p"))["metadata"]

    run_virtual(main())


def test_malformed_details_and_endless_warnings_of_a_webhook() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            response = {"allowed": False, "status": {"details": {"causes": [7]}}, "warnings": ["w" * 1000] * 1000}

            async def post(config: Mapping[str, Any], body: Document, seconds: float) -> Document:
                return {"response": {"uid": body["request"]["uid"], **response}}

            world.server.webhooks.post = post
            await register(world, VALIDATING_WEBHOOKS, hook("configmaps"))
            options, body = WriteOptions(), Body(b'{"metadata": {"name": "a"}}')
            with pytest.raises(StatusError, match="denied the request") as refusal:
                await world.server.handlers.create(ADMIN, Target(resources.CONFIG_MAPS, NAMESPACE), body, options)
            assert not refusal.value.causes
            assert options.warnings == ["w" * 256] * 16

    run_virtual(main())


def test_subresources_are_admitted_with_their_own_kind() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            api = Api(world.server)
            await api.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}})
            await api.create(resources.DEPLOYMENTS, objects.deployment("web"))
            await api.create(resources.PODS, objects.pod("p"))
            reviews = answers(world, allowed=False)
            await register(world, VALIDATING_WEBHOOKS, hook("*/scale", "*/eviction", "*/binding", "*/token"))
            for attempt in (
                api.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 3}}, sub="scale"),
                api.post(resources.PODS, "p", "eviction", {}),
                api.post(resources.PODS, "p", "binding", {"target": {"name": "n1"}}),
                api.post(resources.SERVICE_ACCOUNTS, "default", "token", {}),
            ):
                with pytest.raises(StatusError, match="denied the request"):
                    await attempt
            assert [a["kind"]["kind"] for a in reviews] == ["Scale", "Eviction", "Binding", "TokenRequest"]
            assert [reviews[0][state]["spec"]["replicas"] for state in ("oldObject", "object")] == [1, 3]

    run_virtual(main())


def test_limits_of_mutating_webhook_patches() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            api = Api(world.server)
            later = hook("configmaps", name="b.hooks.example", objectSelector={"matchLabels": {"a": "b"}})
            await register(world, MUTATING_WEBHOOKS, hook("configmaps"), later)
            label = {"op": "add", "path": "/metadata/labels", "value": {"a": "b"}}
            reviews = answers(world, [label, {"op": "add", "path": "/metadata/namespace", "value": "kube-system"}])
            created = await api.create(resources.CONFIG_MAPS, objects.config_map("a"))
            assert (len(reviews), created["metadata"]["namespace"]) == (2, "default")
            answers(world, [{"op": "add", "path": "/data", "value": {"a": 1}}])
            with pytest.raises(StatusError, match="its patch cannot be applied: data"):
                await api.create(resources.CONFIG_MAPS, objects.config_map("b"))
            answers(world, allowed=False)
            with pytest.raises(StatusError, match="not found"):
                await api.delete(resources.CONFIG_MAPS, "b")

    run_virtual(main())


def test_cve_2021_25735_a_webhook_sees_the_node_as_it_was() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            api = Api(world.server)
            await api.create(resources.NODES, objects.node("n1", taints=[{"key": "k", "effect": "NoSchedule"}]))
            reviews = answers(world, allowed=False)
            await register(world, VALIDATING_WEBHOOKS, hook("nodes", operations=("UPDATE",)))
            with pytest.raises(StatusError, match="denied the request"):
                await api.patch(resources.NODES, "n1", {"metadata": {"labels": {"new": "1"}}, "spec": {"taints": None}})
            old = reviews[-1]["oldObject"]
            assert "new" not in old["metadata"].get("labels", {})
            assert "k" in [taint["key"] for taint in old["spec"]["taints"]]

    run_virtual(main())
