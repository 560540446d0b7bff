"""Fields and well-known keys that no other test of the controllers sets or looks at, on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.apiregistration import API_SERVICES
from kybern.api.kinds.batch import JOBS
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.flowcontrol import FLOW_SCHEMAS
from kybern.api.kinds.policy import POD_DISRUPTION_BUDGETS
from kybern.api.kinds.rbac import CLUSTER_ROLES
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.clock import run_virtual
from kybern.document import Document
from tests.integration.apiserver.api import Api, pod, read
from tests.integration.control.custom_kinds import CRON, definition
from tests.integration.control.served import ServedWorld, serving
from tests.unit.master.cluster import NAMESPACE, deployment, is_ready
from tests.unit.master.controllers.storage.claims import claim


def play(steps: Callable[[ServedWorld], Awaitable[None]]) -> None:
    async def main() -> None:
        async with serving(nodes=1) as world, world.reign("m1"):
            await world.until(lambda: bool(world.client.read(resources.SERVICE_ACCOUNTS, "default", NAMESPACE)))
            await steps(world)

    run_virtual(main())


def part(world: ServedWorld, resource: resources.Resource, name: str, key: str) -> Any:
    return (world.client.read(resource, name, NAMESPACE if resource.namespaced else "") or {}).get(key) or {}


def test_a_job_that_is_managed_by_another_controller_gets_no_pods() -> None:
    async def steps(world: ServedWorld) -> None:
        template = {"spec": pod("p", restartPolicy="Never")["spec"]}
        for name, manager in (("theirs", "example.com/queue"), ("ours", "kubernetes.io/job-controller")):
            job = {"metadata": {"name": name}, "spec": {"managedBy": manager, "template": template}}
            await world.client.create(JOBS, job, NAMESPACE)
        await asyncio.sleep(10)
        assert [p["metadata"]["labels"]["batch.kubernetes.io/job-name"] for p in world.pods()] == ["ours"]

    play(steps)


def test_the_pod_with_the_lowest_deletion_cost_goes_first() -> None:
    async def steps(world: ServedWorld) -> None:
        await world.client.create(resources.DEPLOYMENTS, deployment(replicas=6), NAMESPACE)
        await world.until(lambda: world.rolled_out("web"))
        dear = sorted(p["metadata"]["name"] for p in world.pods())[2]
        annotations = {"controller.kubernetes.io/pod-deletion-cost": "5"}
        await world.client.patch(resources.PODS, dear, {"metadata": {"annotations": annotations}}, NAMESPACE)
        await world.client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 1}}, NAMESPACE)
        await world.until(lambda: [p["metadata"]["name"] for p in world.pods()] == [dear])

    play(steps)


def test_a_budget_notes_an_eviction_and_may_let_unhealthy_pods_go() -> None:
    async def steps(world: ServedWorld) -> None:
        async def evict(name: str) -> None:
            eviction = {"metadata": {"name": name}}
            await world.client.create(resources.PODS, eviction, NAMESPACE, name=name, subresource="eviction")

        async def change(**spec: Any) -> None:
            await world.client.patch(POD_DISRUPTION_BUDGETS, "b", {"spec": spec}, NAMESPACE)
            await asyncio.sleep(5)

        await world.client.create(resources.PODS, pod("well"), NAMESPACE)
        await world.client.create(resources.PODS, pod("sick", containers=[{"name": "c", "image": "broken"}]), NAMESPACE)
        await world.until(lambda: any(map(is_ready, world.pods())))
        await world.client.patch(
            resources.PODS, "sick", {"status": {"phase": "Running"}}, NAMESPACE, subresource="status"
        )
        budget = {"metadata": {"name": "b"}, "spec": {"selector": {}, "minAvailable": 2}}
        await world.client.create(POD_DISRUPTION_BUDGETS, budget, NAMESPACE)
        await asyncio.sleep(5)
        with pytest.raises(StatusError, match="disruption budget"):
            await evict("sick")
        await change(unhealthyPodEvictionPolicy="AlwaysAllow")
        await evict("sick")
        await change(minAvailable=0)
        version = part(world, POD_DISRUPTION_BUDGETS, "b", "metadata")["resourceVersion"]
        await evict("well")
        async with Api(world.server).watch(POD_DISRUPTION_BUDGETS, resource_version=version) as changes:
            assert list(read((await changes.event()).object)["status"]["disruptedPods"]) == ["well"]

    play(steps)


def test_a_quota_counts_only_the_pods_of_its_scope_selector() -> None:
    async def steps(world: ServedWorld) -> None:
        scope = {"scopeName": "PriorityClass", "operator": "In", "values": ["system-node-critical"]}
        spec = {"hard": {"pods": "0"}, "scopeSelector": {"matchExpressions": [scope]}}
        await world.client.create(RESOURCE_QUOTAS, {"metadata": {"name": "q"}, "spec": spec}, NAMESPACE)
        await world.until(lambda: "used" in part(world, RESOURCE_QUOTAS, "q", "status"))
        await world.client.create(resources.PODS, pod("a", priorityClassName="system-cluster-critical"), NAMESPACE)
        with pytest.raises(StatusError, match="exceeded quota"):
            await world.client.create(resources.PODS, pod("b", priorityClassName="system-node-critical"), NAMESPACE)

    play(steps)


def test_a_cluster_role_aggregates_the_rules_of_the_roles_that_it_selects() -> None:
    async def steps(world: ServedWorld) -> None:
        rules = [{"verbs": ["get"], "nonResourceURLs": ["/a"]}]
        whole = {"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"part": "yes"}}]}}
        await world.client.create(CLUSTER_ROLES, {"metadata": {"name": "whole"}, **whole})
        await world.client.create(CLUSTER_ROLES, {"metadata": {"name": "a", "labels": {"part": "yes"}}, "rules": rules})
        await world.until(lambda: part(world, CLUSTER_ROLES, "whole", "rules") == rules)

    play(steps)


def test_a_token_secret_is_filled_for_the_account_that_it_names() -> None:
    async def steps(world: ServedWorld) -> None:
        metadata = {"name": "s", "annotations": {"kubernetes.io/service-account.name": "default"}}
        secret = {"metadata": metadata, "type": "kubernetes.io/service-account-token"}
        await world.client.create(resources.SECRETS, secret, NAMESPACE)
        await world.until(lambda: "token" in part(world, resources.SECRETS, "s", "data"))
        uid = part(world, resources.SECRETS, "s", "metadata")["annotations"]["kubernetes.io/service-account.uid"]
        assert uid == part(world, resources.SERVICE_ACCOUNTS, "default", "metadata")["uid"]

    play(steps)


def test_conditions_and_a_cordon_taint_a_node() -> None:
    async def steps(world: ServedWorld) -> None:
        kinds = ("Ready", "MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable")
        status = {"conditions": [{"type": kind, "status": "True"} for kind in kinds]}
        await world.client.patch(resources.NODES, "n1", {"status": status}, subresource="status")
        await world.client.patch(resources.NODES, "n1", {"spec": {"unschedulable": True}})
        expected = {
            "node.kubernetes.io/memory-pressure", "node.kubernetes.io/disk-pressure", "node.kubernetes.io/pid-pressure",
            "node.kubernetes.io/network-unavailable", "node.kubernetes.io/unschedulable",
        }  # fmt: skip

        def taints() -> list[Document]:
            return list(part(world, resources.NODES, "n1", "spec").get("taints", ()))

        await world.until(lambda: {taint["key"] for taint in taints()} == expected)
        await world.join("n2")
        world.agents.down.add("n1")
        await world.until(lambda: any(t["effect"] == "NoExecute" and "timeAdded" in t for t in taints()))

    play(steps)


def test_endpoints_that_opt_out_or_hold_an_election_are_not_mirrored() -> None:
    async def steps(world: ServedWorld) -> None:
        for name, metadata in {
            "plain": {},
            "skipped": {"labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
            "election": {"annotations": {"control-plane.alpha.kubernetes.io/leader": "{}"}},
        }.items():
            service = {"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}}
            await world.client.create(resources.SERVICES, service, NAMESPACE)
            subsets = [{"addresses": [{"ip": "10.1.0.1"}], "ports": [{"port": 80}]}]
            endpoints = {"metadata": {"name": name, **metadata}, "subsets": subsets}
            await world.client.create(resources.ENDPOINTS, endpoints, NAMESPACE)
        await asyncio.sleep(10)
        labels = [s["metadata"]["labels"] for s in world.client.all(resources.ENDPOINT_SLICES)]
        assert {one["kubernetes.io/service-name"] for one in labels} - {"kubernetes"} == {"plain"}

    play(steps)


def test_endpoints_say_when_they_are_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(world: ServedWorld) -> None:
        service = {"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}
        await world.client.create(resources.SERVICES, service, NAMESPACE)
        await world.client.create(resources.DEPLOYMENTS, deployment(replicas=2), NAMESPACE)
        truncated = {"endpoints.kubernetes.io/over-capacity": "truncated"}
        await world.until(lambda: part(world, resources.ENDPOINTS, "web", "metadata").get("annotations") == truncated)

    monkeypatch.setattr("master.controllers.network.endpoints.v1_endpoints.MAX_ADDRESSES", 1)
    play(steps)


def test_a_default_class_provisions_below_its_path_but_does_not_copy() -> None:
    async def steps(world: ServedWorld) -> None:
        metadata = {"name": "disk", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        kind = {
            "metadata": metadata, "provisioner": "kybern.io/local", "parameters": {"path": "/mnt/disk"},
            "volumeBindingMode": "WaitForFirstConsumer",
        }  # fmt: skip
        await asyncio.sleep(2)
        await world.client.create(STORAGE_CLASSES, kind)
        source = {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"}
        for request in (claim("copy", dataSourceRef=source), claim("data")):
            request["metadata"]["annotations"] = {"volume.kubernetes.io/selected-node": "n1"}
            await world.client.create(PERSISTENT_VOLUME_CLAIMS, request, NAMESPACE)
        await world.until(lambda: any("cannot copy" in message for message in world.events("ProvisioningFailed")))
        await world.until(lambda: bool(world.client.all(PERSISTENT_VOLUMES)))
        assert part(world, PERSISTENT_VOLUME_CLAIMS, "copy", "spec")["dataSource"] == source
        [volume] = world.client.all(PERSISTENT_VOLUMES)
        assert volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"] == "kybern.io/local"
        assert "/mnt/disk/" in str(volume["spec"])

    play(steps)


def test_a_definition_gets_its_names_accepted_and_an_api_service() -> None:
    async def steps(world: ServedWorld) -> None:
        await world.client.create(resources.CUSTOM_RESOURCE_DEFINITIONS, definition(categories=["timers"]))
        await world.until(lambda: bool(part(world, API_SERVICES, f"v1.{CRON.group}", "status")))
        labels = part(world, API_SERVICES, f"v1.{CRON.group}", "metadata")["labels"]
        assert labels == {"kube-aggregator.kubernetes.io/automanaged": "true"}
        status = part(world, resources.CUSTOM_RESOURCE_DEFINITIONS, f"crontabs.{CRON.group}", "status")
        assert status["acceptedNames"]["categories"] == ["timers"]
        for conditions in (status["conditions"], part(world, API_SERVICES, f"v1.{CRON.group}", "status")["conditions"]):
            assert all(condition["lastTransitionTime"] for condition in conditions)

    play(steps)


def test_the_leader_notes_when_it_began_and_a_flow_schema_when_it_was_checked() -> None:
    async def steps(world: ServedWorld) -> None:
        [lease] = (
            d["spec"] for d in world.client.all(resources.LEASES) if d["metadata"]["name"] == "kybern-controllers"
        )
        await asyncio.sleep(30)
        later = (world.client.read(resources.LEASES, "kybern-controllers", "kube-system") or {})["spec"]
        assert lease["acquireTime"] == later["acquireTime"] < later["renewTime"]
        assert lease.get("leaseTransitions", 0) == later.get("leaseTransitions", 0)
        assert part(world, FLOW_SCHEMAS, "catch-all", "status")["conditions"][0]["lastTransitionTime"]

    play(steps)
