"""Broken kinds and webhooks hold up only themselves, and never elections or heartbeats."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

import pytest

from kybern.api import errors, resources
from kybern.api.errors import StatusError
from kybern.api.kinds.admissionregistration import MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS
from kybern.api.kinds.batch import JOBS
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.resources import CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS, LEASES, NAMESPACES, NODES, SECRETS, Resource
from kybern.client.interface import Propagation
from kybern.clock import run_virtual
from kybern.document import Document
from master.apiserver.bootstrap.controller import BootstrapController
from master.apiserver.local_client import LocalClient
from master.auth import users
from master.interface import User
from tests.integration.apiserver.api import deployment
from tests.integration.control.broken_kinds import DEFINITION, corrupt, create, define, named
from tests.integration.control.custom_kinds import CRON, GROUP, cron, version
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.webhooks import answers, hook, register

NODE = User("system:node:n1", ("system:nodes", "system:authenticated"))


def exists(world: ServedWorld, resource: Resource, name: str, namespace: str = "default") -> bool:
    return world.client.read(resource, name, namespace if resource.namespaced else "") is not None


async def break_conversion(world: ServedWorld) -> None:
    """Stored objects need a conversion from now on, and its webhook is down."""
    webhook = {"clientConfig": {"url": "https://hooks.example/"}, "conversionReviewVersions": ["v1"]}
    versions = [version("v1"), version("v2", storage=True)]
    spec = {"versions": versions, "conversion": {"strategy": "Webhook", "webhook": webhook}}
    await world.client.patch(CUSTOM_RESOURCE_DEFINITIONS, DEFINITION, {"spec": spec})


def hang(world: ServedWorld) -> None:
    async def post(config: Mapping[str, Any], body: Document, seconds: float) -> Document:
        await asyncio.sleep(seconds)
        raise errors.timeout("no answer")

    world.server.webhooks.post = post


def test_garbage_collection_with_dead_conversion_webhook() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            async with world.reign("m1"):
                await define(world)
                await create(world, CONFIG_MAPS, named("of-custom", await create(world, CRON, cron())))
                await break_conversion(world)
            async with world.reign("m2"):
                for policy in Propagation:
                    owner = await create(world, SECRETS, named(policy.lower()))
                    await create(world, CONFIG_MAPS, named(policy.lower(), owner))
                    await asyncio.sleep(1)
                    await world.client.delete(SECRETS, policy.lower(), "default", propagation=policy)
                await asyncio.sleep(60)
                assert not world.client.all(SECRETS)
                names = ("of-custom", "background", "foreground", "orphan")
                assert [n for n in names if exists(world, CONFIG_MAPS, n)] == ["of-custom", "orphan"]

    run_virtual(main())


def test_undecodable_stored_object_holds_up_only_its_kind_and_namespace() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            for name in ("broken", "sound"):
                await create(world, NAMESPACES, named(name))
                await create(world, resources.SERVICE_ACCOUNTS, named("content"), name)
            await corrupt(world, SECRETS, "cut", "broken")
            unseen = await create(world, SECRETS, named("unseen"), "broken")
            await create(world, CONFIG_MAPS, named("of-unseen", unseen), "broken")
            await corrupt(world, SECRETS, "unseen", "broken")
            await create(world, CONFIG_MAPS, named("dependent", await create(world, CONFIG_MAPS, named("owner"))))
            await create(world, CONFIG_MAPS, named("orphaning"), "broken")
            hard = {"count/secrets": "5", "count/serviceaccounts": "5"}
            await create(world, RESOURCE_QUOTAS, named("quota", spec={"hard": hard}), "broken")
            async with world.reign("m1"):
                await world.client.delete(CONFIG_MAPS, "owner", "default", propagation=Propagation.FOREGROUND)
                await world.client.delete(CONFIG_MAPS, "orphaning", "broken", propagation=Propagation.ORPHAN)
                await asyncio.sleep(60)
                assert not exists(world, CONFIG_MAPS, "owner")
                assert not exists(world, CONFIG_MAPS, "dependent")
                assert exists(world, CONFIG_MAPS, "of-unseen", "broken")
                # One of the unreadable Secrets may be its dependent.
                assert exists(world, CONFIG_MAPS, "orphaning", "broken")
                quota = world.client.read(RESOURCE_QUOTAS, "quota", "broken") or {}
                assert quota["status"]["used"] == {"count/serviceaccounts": "2"}
                for name in ("broken", "sound"):
                    await world.client.delete(NAMESPACES, name)
                await asyncio.sleep(30)
                assert not exists(world, NAMESPACES, "sound")
                assert not exists(world, resources.SERVICE_ACCOUNTS, "content", "broken")
                assert "secrets cannot be listed" in str(world.client.read(NAMESPACES, "broken"))

    run_virtual(main())


def test_deleting_a_crd_collects_the_dependents_of_its_objects() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):
            await define(world)
            owner = await create(world, CRON, cron())
            for number in range(20):
                await create(world, SECRETS, named(f"s{number}", {**owner, "apiVersion": f"{GROUP}/v{number}"}))
            await create(
                world, SECRETS, named("unknown", {**owner, "kind": "Other", "metadata": {"name": "a", "uid": "u"}})
            )

            async def slowly(config: Mapping[str, Any], body: Document, seconds: float) -> Document:
                await asyncio.sleep(2)
                return {"response": {"uid": body["request"]["uid"], "allowed": True}}

            world.server.webhooks.post = slowly
            await register(world, VALIDATING_WEBHOOKS, hook("secrets"))
            await world.client.delete(CUSTOM_RESOURCE_DEFINITIONS, DEFINITION)
            await asyncio.sleep(60)
            assert [s["metadata"]["name"] for s in world.client.all(SECRETS)] == ["unknown"]

    run_virtual(main())


def test_namespace_with_backoff_limit_per_index_job_is_deleted() -> None:
    async def main() -> None:
        async with serving(nodes=1) as world, world.reign("m1"):
            await create(world, NAMESPACES, named("team"))
            template = {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}
            spec = {"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimitPerIndex": 2}
            await create(world, JOBS, named("work", spec={**spec, "template": template}), "team")
            await world.until(lambda: len(world.ready()) == 2)
            await world.client.delete(NAMESPACES, "team")
            await world.until(lambda: not exists(world, NAMESPACES, "team"))

    run_virtual(main())


def test_leader_election_with_hanging_webhook() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            hang(world)
            await register(world, VALIDATING_WEBHOOKS, hook("*", failurePolicy="Ignore", timeoutSeconds=30))
            async with world.reign("m1"):
                await create(world, resources.DEPLOYMENTS, deployment("web"))
                await world.until(lambda: len(world.pods()) == 1, within=300)
                lease = world.client.read(LEASES, "kybern-controllers", "kube-system") or {}
                assert lease["spec"].get("leaseTransitions", 0) == 0

    run_virtual(main())


def test_controllers_start_while_a_webhook_denies_bootstrap() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            roles = world.server.registry.find("rbac.authorization.k8s.io", "v1", "clusterroles")
            assert roles is not None
            await world.client.delete(roles, "view")
            answers(world, allowed=False)
            await register(world, VALIDATING_WEBHOOKS, hook("*"))
            bootstrap = BootstrapController(world.client, world.server.storage.store, world.cluster)
            with pytest.raises(StatusError, match="denied"):
                await bootstrap.make()
            assert bootstrap.authorized.is_set()

    run_virtual(main())


@pytest.mark.parametrize("configuration", [VALIDATING_WEBHOOKS, MUTATING_WEBHOOKS])
def test_only_the_systems_heartbeats_bypass_webhooks_and_quotas(configuration: Resource) -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            await world.join("n1")
            quota = named("none", spec={"hard": {"count/leases.coordination.k8s.io": "0"}})
            await create(world, RESOURCE_QUOTAS, quota, "kube-node-lease")
            answers(world, allowed=False)
            await register(world, configuration, hook("*/*"))
            node, controllers = (LocalClient(world.server.handlers, user) for user in (NODE, users.CONTROLLERS))
            renewal = {"spec": {"holderIdentity": "n1"}}
            conditions = {"conditions": [{"type": "Ready", "status": "True", "reason": "Back"}]}
            unreachable = {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}
            await node.create(LEASES, named("n1"), "kube-node-lease")
            await node.patch(LEASES, "n1", renewal, "kube-node-lease")
            await node.patch(NODES, "n1", {"status": conditions}, subresource="status")
            await controllers.patch(NODES, "n1", {"spec": {"taints": [unreachable]}})
            for write in (
                lambda: world.client.patch(LEASES, "n1", {"spec": {"holderIdentity": "x"}}, "kube-node-lease"),
                lambda: world.client.create(LEASES, named("kybern-controllers"), "kube-system"),
                lambda: world.client.create(LEASES, named("operator"), "default"),
                lambda: node.patch(NODES, "n1", {"status": {"capacity": {"cpu": "99"}}}, subresource="status"),
                lambda: controllers.patch(NODES, "n1", {"spec": {"taints": [{**unreachable, "key": "other"}]}}),
            ):
                with pytest.raises(StatusError, match="denied"):
                    await write()
            with pytest.raises(StatusError, match="may not be deleted"):
                await world.client.delete(NAMESPACES, "kube-node-lease")

    run_virtual(main())


@pytest.mark.parametrize("wrong", [{"allowed": "false"}, {"warnings": 5}, {"allowed": False, "status": "no"}])
def test_malformed_webhook_response_is_a_failed_call(wrong: Document) -> None:
    async def post(config: Mapping[str, Any], body: Document, seconds: float) -> Document:
        return {"response": {"uid": body["request"]["uid"], "allowed": True, **wrong}}

    async def main() -> None:
        async with serving(nodes=0) as world:
            world.server.webhooks.post = post
            await register(world, VALIDATING_WEBHOOKS, hook("secrets"))
            with pytest.raises(StatusError, match=r"failed calling webhook.*wrong type"):
                await create(world, SECRETS, named("s"))

    run_virtual(main())


def test_unreadable_webhook_configuration_fails_closed() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            await corrupt(world, VALIDATING_WEBHOOKS, "hooks", "")
            await asyncio.sleep(1)
            with pytest.raises(StatusError, match="cannot be decoded"):
                await create(world, SECRETS, named("s"))

    run_virtual(main())
