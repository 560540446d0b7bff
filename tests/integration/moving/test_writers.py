"""All writers of a claim are stopped, and another run starts them again from what the cluster has."""

import pytest

from cli.data.moving import sources, stopped_workloads
from cli.shared import waiting, writers
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.resources import PODS
from kybern.claims import fact_reader, users
from kybern.errors import UserError
from tests.integration.logs.site import make
from tests.integration.moving.other_cluster import Said


def pod_spec(claim="data", **mount):
    return {
        "containers": [{"name": "c", "image": "a", "volumeMounts": [{"name": "v", "mountPath": "/v", **mount}]}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}],
        "terminationGracePeriodSeconds": 0,
    }


def owned_by(kind, name):
    return {"ownerReferences": [{"apiVersion": "v1", "kind": kind, "name": name, "uid": "x", "controller": True}]}


async def add(site, resource, name, pod, metadata=None, **spec):
    if resource in (JOBS, CRON_JOBS):
        job = {"template": {"spec": pod | {"restartPolicy": "Never"}}}
        spec |= job if resource is JOBS else {"schedule": "@daily", "jobTemplate": {"spec": job}}
    elif resource is PODS:
        spec |= pod
    else:
        labels = {"app": name}
        spec |= {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    await make(site.world, resource, {"metadata": {"name": name, **(metadata or {})}, "spec": spec}, "shop")


@pytest.fixture
async def shop(site):
    await site.namespace("shop")
    await site.claim("shop", "data")
    await add(site, DEPLOYMENTS, "web", pod_spec("other"))
    await add(site, STATEFUL_SETS, "db", pod_spec(), replicas=3)
    await add(site, DAEMON_SETS, "agent", pod_spec())
    await add(site, DAEMON_SETS, "reader", pod_spec(readOnly=True))
    await add(site, JOBS, "migrate", pod_spec())
    await add(site, CRON_JOBS, "dump", pod_spec())
    await add(site, CRON_JOBS, "idle", pod_spec(), suspend=True)
    return site


async def stopped(api):
    workloads = (await fact_reader.gather_live(api, "shop")).workloads
    return {each["metadata"]["name"] for each in workloads if writers.is_stopped(each)}


async def test_writers_of_every_kind_stop_and_start_as_they_were(shop):
    async with shop.api() as api:
        writing = users.writers_of((await fact_reader.gather_live(api, "shop")).workloads, ["data"])
        await add(shop, JOBS, "dump-1", pod_spec(), owned_by("CronJob", "dump"))
        await writers.stop_all(api, "shop", writing, Said())
        assert await stopped(api) == {"db", "agent", "migrate", "dump", "dump-1", "idle"}
        for workload in (await fact_reader.gather_live(api, "shop")).workloads:
            if workload["metadata"]["name"] != "idle":
                await writers.start(api, workload, writers.replicas_before(workload))
        assert await stopped(api) == {"idle"}
        database = await api.find(STATEFUL_SETS, "db", "shop")
        assert database["spec"]["replicas"] == 3
        assert not database["metadata"].get("annotations")


async def test_an_export_waits_for_the_pods_of_workloads_and_names_other_writers(shop, monkeypatch):
    monkeypatch.setattr(writers, "END_TIMEOUT", 0)
    monkeypatch.setattr(waiting, "MAX_INTERVAL", 0.1)
    await add(shop, PODS, "slow", pod_spec(), owned_by("DaemonSet", "agent"), nodeName="n1")
    await add(shop, PODS, "bare", pod_spec(), nodeName="n1")
    await add(shop, PODS, "pending", pod_spec())
    await add(shop, PODS, "reading", pod_spec(readOnly=True), owned_by("DaemonSet", "reader"), nodeName="n1")
    async with shop.api() as api:
        every = (await sources.Cluster(api, "shop", "tar", Said()).read_snapshot()).objects
        with pytest.raises(UserError, match=r"^slow did not end"):
            await stopped_workloads.stop(api, "shop", every, Said())
        await shop.world.client.patch(PODS, "slow", {"status": {"phase": "Succeeded"}}, "shop", subresource="status")
        assert await stopped_workloads.stop(api, "shop", every, Said()) == ["bare"]
        assert await stopped(api) == {"web", "db", "agent", "migrate", "dump", "idle"}
        later = "\n".join(
            stopped_workloads.warn_of_stopped(
                (await sources.Cluster(api, "shop", "tar", Said()).read_snapshot()).objects
            )
        )
    selector = '{"nodeSelector":{"compose.kybern.io/stopped":null}}'
    assert stopped_workloads.start_commands(every) == [
        """kubectl -n shop patch cronjob/dump -p '{"spec":{"suspend":false}}'""",
        """kubectl -n shop patch daemonset/agent -p '{"spec":{"template":{"spec":""" + selector + "}}}'",
        """kubectl -n shop patch job/migrate -p '{"spec":{"suspend":false}}'""",
        "kubectl -n shop scale deployment/web --replicas=1",
        "kubectl -n shop scale statefulset/db --replicas=3",
    ]
    assert all(command in later for command in stopped_workloads.start_commands(every))
