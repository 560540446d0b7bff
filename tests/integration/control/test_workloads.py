"""Daemons, stateful sets and cron jobs on a real API server: failures, roll-backs, adoption."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.kind import Resource
from kybern.client.interface import Propagation
from kybern.clock import run_virtual
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.workloads import (
    CLAIMS,
    CRON_JOBS,
    DAEMONS,
    DATA,
    JOBS,
    REVISIONS,
    SETS,
    create,
    fail,
    images,
    kind,
    names,
    template,
)
from tests.unit.master.cluster import NAMESPACE, image_patch


def test_failed_daemon_set_pod_is_recreated() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, DAEMONS, template=template())
            await world.until(lambda: len(world.ready()) == 2)
            victim = names(world)[0]
            await fail(world, victim)
            await world.until(lambda: len(world.ready()) == 2 and victim not in names(world))

    run_virtual(main())


def test_a_daemon_set_rolls_back_without_needless_restarts() -> None:
    async def main() -> None:
        async with serving(nodes=3) as world, world.reign("m1"):
            await create(world, DAEMONS, template=template())
            await world.until(lambda: len(world.ready()) == 3)
            before = set(names(world))
            # Its image never becomes ready: the rollout stops at the first pod.
            await world.client.patch(DAEMONS, "web", image_patch("broken"), NAMESPACE)
            await asyncio.sleep(60)
            untouched = before & set(names(world))
            assert len(untouched) == 2
            await world.client.patch(DAEMONS, "web", image_patch("v1"), NAMESPACE)
            await world.until(lambda: len(world.ready()) == 3 and images(world) == {"v1"})
            assert untouched <= set(names(world))

    run_virtual(main())


def test_revisions_record_templates_and_are_used_again() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            for resource in (SETS, DAEMONS):
                await create(world, resource, template=template())
                await world.until(lambda: images(world) == {"v1"})
                await world.client.patch(resource, "web", image_patch("v2"), NAMESPACE)
                await world.until(lambda: images(world) == {"v2"})
                await world.client.patch(resource, "web", image_patch("v1"), NAMESPACE)
                await world.until(lambda: images(world) == {"v1"})
                revisions = {
                    r["data"]["spec"]["template"]["spec"]["containers"][0]["image"]: r["revision"]
                    for r in world.client.all(REVISIONS)
                }
                assert revisions == {"v1": 3, "v2": 2}
                await world.client.delete(resource, "web", NAMESPACE)
                await world.until(lambda: not world.client.all(REVISIONS) and not world.client.all(resources.PODS))

    run_virtual(main())


@pytest.mark.parametrize("resource", [resources.DEPLOYMENTS, SETS], ids=["Deployment", "StatefulSet"])
def test_pods_pinned_to_a_missing_node_are_replaced_slowly(resource: Resource) -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, resource, template=template(nodeName="mistyped"))
            seen = set()
            for _ in range(100):
                await asyncio.sleep(1)
                seen |= {pod["metadata"]["uid"] for pod in world.client.all(resources.PODS)}
            assert 2 <= len(seen) <= 4

    run_virtual(main())


def test_parallel_stateful_set_does_not_wait() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, SETS, replicas=3, podManagementPolicy="Parallel", template=template("broken"))
            await world.until(lambda: names(world) == ["web-0", "web-1", "web-2"])
            await world.client.patch(SETS, "web", {"spec": {"replicas": 1}}, NAMESPACE, subresource="scale")
            await world.until(lambda: names(world) == ["web-0"])

    run_virtual(main())


def test_failed_stateful_set_pod_is_recreated_under_its_name() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, SETS, replicas=2, template=template())
            await world.until(lambda: len(world.ready()) == 2)
            before = world.client.read(resources.PODS, "web-0", NAMESPACE)
            await fail(world, "web-0")
            assert before is not None
            old = before["metadata"]["uid"]
            await world.until(lambda: old not in {p["metadata"]["uid"] for p in world.client.all(resources.PODS)})
            await world.until(lambda: sorted(p["metadata"]["name"] for p in world.ready()) == ["web-0", "web-1"])

    run_virtual(main())


def test_sets_and_jobs_adopt_and_release_pods() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            for resource in (resources.REPLICA_SETS, kind("ReplicationController")):
                orphan = {"metadata": {"name": "orphan", "labels": {"app": "web"}}, "spec": template()["spec"]}
                await world.client.create(resources.PODS, orphan, NAMESPACE)
                selector = (
                    {"app": "web"} if resource.kind == "ReplicationController" else {"matchLabels": {"app": "web"}}
                )
                spec = {"replicas": 2, "selector": selector, "template": template()}
                await world.client.create(resource, {"metadata": {"name": "set"}, "spec": spec}, NAMESPACE)
                await world.until(lambda: len(world.ready(app="web")) == 2)
                assert "orphan" in names(world)
                await _release(world, "orphan", 3)
                await world.client.delete(resource, "set", NAMESPACE, propagation=Propagation.BACKGROUND)
                await world.until(lambda: names(world) == ["orphan"])
                await world.client.delete(resources.PODS, "orphan", NAMESPACE)
                await world.until(lambda: not world.client.all(resources.PODS))
            await create(world, JOBS, parallelism=2, completions=2, template=template(restartPolicy="Never"))
            await world.until(lambda: len(world.ready()) == 2)
            await _release(world, names(world)[0], 3)

    run_virtual(main())


async def _release(world: ServedWorld, name: str, pods: int) -> None:
    """A pod that matches no more belongs to nobody, and another one takes its place."""
    pod = world.client.read(resources.PODS, name, NAMESPACE)
    assert pod is not None
    assert pod["metadata"]["ownerReferences"][0]["controller"]
    labels = dict.fromkeys(pod["metadata"]["labels"])
    await world.client.patch(resources.PODS, name, {"metadata": {"labels": labels}}, NAMESPACE)
    await world.until(lambda: len(world.ready()) == pods)
    pod = world.client.read(resources.PODS, name, NAMESPACE)
    assert pod is not None
    assert not pod["metadata"].get("ownerReferences")


def test_cron_job_concurrency_policy() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            for policy in ("Allow", "Forbid", "Replace"):
                job = {"spec": {"template": template(app=policy, restartPolicy="Never")}}
                await create(
                    world, CRON_JOBS, policy.lower(), schedule="* * * * *", concurrencyPolicy=policy, jobTemplate=job
                )
            await create(world, CRON_JOBS, "idle", schedule="* * * * *", suspend=True, jobTemplate=job)

            def jobs(policy: str) -> list[str]:
                job_metadata = [j["metadata"] for j in world.client.all(JOBS)]
                return sorted(
                    m["name"] for m in job_metadata if m["name"].startswith(policy) and "deletionTimestamp" not in m
                )

            await world.until(lambda: len(jobs("allow")) == 1, within=70)
            await world.until(lambda: len(jobs("forbid")) == len(jobs("replace")) == 1)
            first, kept = jobs("replace"), jobs("forbid")
            await world.until(lambda: len(jobs("allow")) == 3, within=130)
            await world.until(lambda: len(jobs("replace")) == 1 and jobs("replace") != first)
            assert jobs("forbid") == kept
            assert not jobs("idle")

    run_virtual(main())


def claims(world: ServedWorld) -> list[str]:
    return sorted(c["metadata"]["name"] for c in world.client.all(CLAIMS))


@pytest.mark.parametrize(("before", "after"), [("Delete", "Retain"), ("Retain", "Delete")])
def test_a_changed_retention_policy_applies_to_existing_claims(before: str, after: str) -> None:
    def policy(value: str) -> dict[str, Any]:
        return {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": value, "whenScaled": value}}

    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, SETS, replicas=2, template=template(), volumeClaimTemplates=[DATA], **policy(before))
            await world.until(lambda: len(world.ready()) == 2)
            both = claims(world)
            smaller = {**policy(after), "replicas": 1, "ordinals": {"start": 1}}
            await world.client.patch(SETS, "web", {"spec": smaller}, NAMESPACE)
            await asyncio.sleep(10)
            assert claims(world) == (both if after == "Retain" else ["data-web-1"])
            await world.client.delete(SETS, "web", NAMESPACE)
            await asyncio.sleep(10)
            assert claims(world) == (both if after == "Retain" else [])

    run_virtual(main())


def test_a_pending_pod_gets_its_deleted_claim_back() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):
            await create(world, SETS, template=template(), volumeClaimTemplates=[DATA])
            await world.until(lambda: bool(world.pods()))
            await world.client.delete(CLAIMS, "data-web-0", NAMESPACE)
            await asyncio.sleep(5)
            await world.join("n1")
            await world.until(lambda: len(world.ready()) == 1)

    run_virtual(main())


@pytest.mark.parametrize("resource", [SETS, DAEMONS], ids=lambda r: r.kind)
def test_recreated_set_adopts_its_pods_and_controller_revisions(resource: Resource) -> None:
    async def main() -> None:
        async with serving(nodes=1) as world, world.reign("m1"):
            await create(world, resource, template=template())
            await world.until(lambda: len(world.ready()) == 1)
            uid = world.ready()[0]["metadata"]["uid"]
            await world.client.delete(resource, "web", NAMESPACE, propagation=Propagation.ORPHAN)
            await world.until(lambda: not world.client.all(resource))
            await create(world, resource, template=template())
            await asyncio.sleep(10)
            (pod,), (revision,) = world.ready(), world.client.all(REVISIONS)
            assert pod["metadata"]["uid"] == uid
            assert pod["metadata"]["ownerReferences"] == revision["metadata"]["ownerReferences"]

    run_virtual(main())


def test_ordered_stateful_set_waits_for_an_unready_pod_of_an_old_revision() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, SETS, replicas=3, template=template("broken"), updateStrategy={"type": "OnDelete"})
            await asyncio.sleep(5)
            await world.client.patch(SETS, "web", image_patch("v1"), NAMESPACE)
            await asyncio.sleep(10)
            assert names(world) == ["web-0"]
            await world.client.delete(resources.PODS, "web-0", NAMESPACE)
            await world.until(lambda: len(world.ready()) == 3)

    run_virtual(main())


def test_failing_daemon_set_pod_is_recreated_with_backoff() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, DAEMONS, template=template("dies", nodeName="n2"))
            await asyncio.sleep(60)
            assert 5 <= len(world.events("SuccessfulCreate")) <= 8

    run_virtual(main())


def test_a_surge_recovers_from_a_broken_image() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            surge = {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
            await create(world, DAEMONS, template=template(), updateStrategy=surge)
            for image in ("broken", "v2"):
                await asyncio.sleep(5)
                await world.client.patch(DAEMONS, "web", image_patch(image), NAMESPACE)
            await world.until(lambda: images(world) == {"v2"} and len(world.pods()) == 2)

    run_virtual(main())


def test_an_owner_in_another_namespace_counts_as_gone_and_is_reported() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):
            await create(world, DAEMONS, template=template())
            await world.until(lambda: bool(world.client.all(REVISIONS)))
            owners = world.client.all(REVISIONS)[0]["metadata"]["ownerReferences"]
            child = {"metadata": {"name": "child", "ownerReferences": owners}}
            await world.client.create(resources.CONFIG_MAPS, child, "kube-public")
            await world.client.create(resources.NAMESPACES, child)
            await asyncio.sleep(5)
            assert world.client.read(resources.CONFIG_MAPS, "child", "kube-public") is None
            assert world.client.read(resources.NAMESPACES, "child") is not None
            assert len(world.events("OwnerRefInvalidNamespace")) == 2

    run_virtual(main())


def test_ephemeral_volume_waits_until_its_pod_owns_the_pvc() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await world.client.create(CLAIMS, {**DATA, "metadata": {"name": "web-0-tmp"}}, NAMESPACE)
            volume = {"name": "tmp", "ephemeral": {"volumeClaimTemplate": {"spec": DATA["spec"]}}}
            await create(world, SETS, template=template(volumes=[volume]))
            await asyncio.sleep(10)
            assert not world.ready()
            await world.client.delete(CLAIMS, "web-0-tmp", NAMESPACE)
            await world.until(lambda: len(world.ready()) == 1)

    run_virtual(main())
